//! Compares results with promised numbers, whose limits were measured in the same run.

use crate::report::{Better, Cell, Report, Section, show};

/// The rows of the section: each has a result, its limit, and whether the promise is kept.
#[derive(Default)]
pub struct Targets(Vec<(String, Vec<Cell>)>);

impl Targets {
    /// Adds the promise that `figure` is at least `times` the `limit`.
    pub fn at_least(&mut self, name: &str, figure: f64, limit: f64, times: f64, of: &str) {
        let target = format!(">= {} x {of}", show(times));
        self.add(name, figure, limit, target, figure >= times * limit);
    }

    /// Adds the promise that `figure` is at most `times` the `limit`.
    pub fn at_most(&mut self, name: &str, figure: f64, limit: f64, times: f64, of: &str) {
        let target = if times == 1.0 { format!("<= {of}") } else { format!("<= {} x {of}", show(times)) };
        self.add(name, figure, limit, target, figure <= times * limit);
    }

    /// Removes the verdict of the last target, because the measurement was too short for it.
    pub fn too_short(&mut self) {
        if let Some(verdict) = self.0.last_mut().and_then(|(_, cells)| cells.last_mut()) {
            *verdict = Cell::text("not measured long enough");
        }
    }

    fn add(&mut self, name: &str, figure: f64, limit: f64, target: String, kept: bool) {
        let measured = figure > 0.0 && limit > 0.0;
        let verdict = match (measured, kept) {
            (false, _) => "not measured",
            (true, true) => "kept",
            (true, false) => "missed",
        };
        let ratio = if limit > 0.0 { Cell::one(figure / limit) } else { Cell::none() };
        self.0.push((name.into(), vec![Cell::one(figure), Cell::one(limit), ratio, Cell::text(target), Cell::text(verdict)]));
    }

    /// Adds the section to the report, unless it would be empty.
    pub fn add_to(self, report: &mut Report) {
        if !self.0.is_empty() {
            report.sections.push(self.section());
        }
    }

    pub fn section(self) -> Section {
        // These ratios are never compared between reports, because the limits vary themselves. The figures are compared where
        // they were measured.
        let columns = [
            ("measured", Better::Neither),
            ("limit", Better::Neither),
            ("measured/limit", Better::Neither),
            ("target", Better::Neither),
            ("", Better::Neither),
        ];
        let mut section = Section::new("Targets", "medians; each limit was measured in the same run", &columns);
        self.0.into_iter().for_each(|(name, cells)| section.row(name, cells));
        section
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_kept_missed_or_not_measured() {
        let mut targets = Targets::default();
        targets.at_least("rate", 90.0, 100.0, 0.9, "device");
        targets.at_least("rate again", 89.0, 100.0, 0.9, "device");
        targets.at_most("p50", 131.0, 100.0, 1.3, "raw");
        targets.at_most("cpu", 11.0, 12.0, 1.0, "12 µs");
        targets.at_most("cpu again", 11.0, 0.0, 1.0, "12 µs");
        targets.at_least("tps", 2.0, 1.0, 1.0, "stock");
        targets.too_short();
        let section = targets.section();
        let verdicts: Vec<_> = section.rows.iter().map(|row| row.cells[4].to_string()).collect();
        assert_eq!(verdicts, ["kept", "missed", "missed", "kept", "not measured", "not measured long enough"]);
        assert_eq!(section.rows[3].cells[3].to_string(), "<= 12 µs");
    }
}
