//! Pages use the spellings that Kubernetes users search for.

use super::links::files_of;

/// Each spelling to avoid, in lower case, and its replacement. Plurals are found too.
const SPELLINGS: [(&str, &str); 12] = [
    ("anew", "again"),
    ("back-off", "backoff"),
    ("fail-over", "failover"),
    ("hand-over", "handover"),
    ("look-up", "lookup"),
    ("mend", "fix"),
    ("mended", "fixed"),
    ("mode affinity", "Affinity mode"),
    ("mode exclusive", "Exclusive mode"),
    ("roll-out", "rollout"),
    ("take-over", "takeover"),
    ("time-out", "timeout"),
];

/// The words of a page in lower case, each between spaces. Code and link targets are left out,
/// because released names and paths keep their spelling.
fn words(page: &str) -> String {
    let without_blocks: String = page.split("```").step_by(2).collect();
    let prose = Vec::from_iter(without_blocks.split('`').step_by(2)).join(" code ");
    let prose = prose.to_lowercase();
    let mut parts = prose.split("](");
    let before_links = parts.next().into_iter();
    let after_links = parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest));
    let words = before_links
        .chain(after_links)
        .flat_map(str::split_whitespace)
        .map(|word| word.trim_start_matches(['(', '[', '*', '"']));
    format!(" {} ", Vec::from_iter(words).join(" "))
}

fn misspellings(page: &str) -> Vec<(&'static str, &'static str)> {
    let words = words(page);
    let is_used = |spelling: &str| {
        words.split(&format!(" {spelling}")).skip(1).any(|rest| {
            let rest = rest.strip_prefix('s').unwrap_or(rest);
            !rest.starts_with(char::is_alphanumeric) && !rest.starts_with(".md")
        })
    };
    Vec::from_iter(SPELLINGS.into_iter().filter(|(old, _)| is_used(old)))
}

#[test]
fn pages_use_the_usual_spellings() {
    let (pages, mut faults) = (files_of(&["md"]), Vec::new());
    for page in &pages {
        for (old, new) in misspellings(&std::fs::read_to_string(page).unwrap()) {
            faults.push(format!("{}: write `{new}`, not `{old}`", page.display()));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(pages.len() > 40, "only {} pages were found", pages.len());
}

#[test]
fn misspellings_are_found_only_in_prose() {
    for (page, count) in [
        ("## Roll-outs", 1),
        ("A **time-out**, or a look-up's result.", 2),
        ("in [mode\n  Exclusive](exclusive.md)", 1),
        ("[a link](page.md) about fail-over", 1),
        ("[hand-over.md](hand-over.md#fail-over)", 0),
        ("`--only hand-over`\n```\nrun roll-out\n```", 0),
        ("with ownership.mode Exclusive", 0),
        ("We recommend this mode. Exclusive mode is slower.", 0),
    ] {
        assert_eq!(misspellings(page).len(), count, "{page}");
    }
}
