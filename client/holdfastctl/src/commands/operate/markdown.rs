//! Writes Markdown, and escapes names and notes so that they cannot inject markup.

/// Escapes every character that could begin Markdown markup, a link or a table cell. Returns a single line.
pub(super) fn text(plain: &str) -> String {
    let mut escaped = String::with_capacity(plain.len());
    for character in plain.chars() {
        if r"\`*_[]<>|&#~!$".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character.is_control() {
            ' '
        } else {
            character
        });
    }
    escaped
}

/// Formats a Markdown table, and escapes every cell.
pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = impl AsRef<[String]>>) -> String {
    let line = |cells: Vec<String>| format!("| {} |", cells.join(" | "));
    let mut lines = vec![
        line(head.iter().map(|cell| text(cell)).collect()),
        line(vec!["---".to_owned(); head.len()]),
    ];
    for row in rows {
        lines.push(line(row.as_ref().iter().map(|cell| text(cell)).collect()));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_leave_its_table() {
        let table = table(&["note"], [["a|b\n<img> [x](y)".to_owned()]]);
        assert_eq!(table, "| note |\n| --- |\n| a\\|b \\<img\\> \\[x\\](y) |");
    }
}
