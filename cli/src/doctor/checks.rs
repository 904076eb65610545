//! The checks, in the order in which installations fail. Each is a pure function of what was read.

mod agents;
mod clusters;
mod definitions;
mod operator;
mod policies;
mod routers;
mod told;

use super::facts::Facts;
use super::report::{Check, Finding};

/// Names that a text lists.
const NAMES_MAX: usize = 5;
/// Oldest version of Kubernetes that is supported.
const KUBERNETES_MIN: (u32, u32) = (1, 33);

/// Makes every check.
#[must_use]
pub fn examine(facts: &Facts) -> Vec<Check> {
    let mut checks = vec![
        kubernetes(facts),
        definitions::definitions(facts),
        operator::operator(facts),
        operator::leader(facts),
        operator::rights(facts),
    ];
    checks.extend(clusters::all(facts));
    checks.extend(routers::routers(facts));
    checks
}

fn kubernetes(facts: &Facts) -> Check {
    let (major, minor) = facts.kubernetes;
    let (wanted_major, wanted_minor) = KUBERNETES_MIN;
    let is_old = facts.kubernetes < KUBERNETES_MIN;
    let finding = is_old.then(|| {
        let what = format!(
            "the API server has version {major}.{minor}, and SlotMesh needs \
             {wanted_major}.{wanted_minor} or later"
        );
        Finding::wrong(what, "upgrade Kubernetes")
    });
    let well = format!("version {major}.{minor}");
    Check::new("kubernetes", finding.into_iter().collect(), well)
}

/// The first few, and how many more there are.
fn some<T: AsRef<str>>(names: &[T]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// The number with its noun.
fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

#[cfg(test)]
mod tests;
