//! The parts of a bar chart in SVG. A picture has its own background, so it is readable on light and dark pages.

const WIDTH: usize = 880;
pub const MARGIN: usize = 20;
pub const BAR_PITCH: usize = 18;
pub const BOLD: &str = " font-weight='bold'";
pub const SMALL: &str = " font-size='12' fill='#57606a'";

// Readers with red-green colour blindness can tell these colours apart.
pub const BLUE: &str = "#0072b2";
pub const ORANGE: &str = "#e69f00";
pub const GREY: &str = "#b4bac1";

pub fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x}' y='{y}'{attributes}>{content}</text>\n")
}

pub fn bar(x: usize, y: usize, length: f64, fill: &str) -> String {
    format!("<rect x='{x}' y='{y}' width='{length:.1}' height='14' rx='2' fill='{fill}'/>\n")
}

/// Returns the whole picture, with a note below `bottom`.
pub fn picture(title: &str, body: &str, bottom: usize, note: &str) -> String {
    let (note, height) = (text(MARGIN, bottom + 10, SMALL, note), bottom + 10 + MARGIN);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' font-family='Helvetica, Arial, sans-serif' font-size='13' \
         fill='#1f2328'>\n<title>{title}</title>\n\
         <rect width='{WIDTH}' height='{height}' rx='8' fill='#ffffff'/>\n{body}{note}</svg>\n"
    )
}
