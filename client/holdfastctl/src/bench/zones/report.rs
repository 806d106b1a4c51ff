//! Prints the results of `bench zones` as a table or as JSON.

use serde_json::{Value, json};

use super::{Cell, Tally};
use crate::{
    exit::Failure,
    output::{self, Format, Screen},
};

const HEAD: [&str; 10] = [
    "client in",
    "home",
    "distance ms",
    "put p50 ms",
    "p99 ms",
    "get p50 ms",
    "p99 ms",
    "serializable get p50 ms",
    "p99 ms",
    "errors",
];

impl Tally {
    fn ms(&self, quantile: f64) -> f64 {
        self.latencies_us.value_at_quantile(quantile) as f64 / 1000.0
    }

    fn json(&self) -> Value {
        json!({
            "operations": self.latencies_us.len(),
            "p50_ms": self.ms(0.5),
            "p99_ms": self.ms(0.99),
        })
    }
}

impl Cell {
    fn distance_ms(&self) -> Option<f64> {
        Some(self.distance?.as_secs_f64() * 1000.0)
    }

    fn cells(&self) -> Vec<String> {
        let distance = self.distance_ms();
        let mut cells = vec![
            self.client.clone(),
            self.home.clone(),
            distance.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1}")),
        ];
        for tally in [&self.puts, &self.gets, &self.serializable_gets] {
            cells.extend([0.5, 0.99].map(|quantile| format!("{:.1}", tally.ms(quantile))));
        }
        cells.push(self.errors().to_string());
        cells
    }

    fn json(&self) -> Value {
        json!({
            "client": self.client,
            "home": self.home,
            "distance_ms": self.distance_ms(),
            "put": self.puts.json(),
            "get": self.gets.json(),
            "serializable_get": self.serializable_gets.json(),
            "errors": self.errors(),
            "first_error": self.first_error(),
        })
    }
}

pub(super) fn show(cells: &[Cell], screen: &mut Screen) -> Result<(), Failure> {
    match screen.format {
        Format::Json => screen.json(&cells.iter().map(Cell::json).collect::<Value>())?,
        // The plain format also prints a table, because a row has too many figures to read without columns.
        Format::Table | Format::Plain => {
            let mut table = output::table(HEAD);
            for cell in cells {
                table.add_row(cell.cells());
            }
            screen.table(&table)?;
            if let Some(error) = cells.iter().find_map(Cell::first_error) {
                eprintln!("holdfastctl: first error: {error}");
            }
        }
    }
    Ok(())
}
