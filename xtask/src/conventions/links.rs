//! Every link in the manual resolves, and so does every link from a message or an alert to it.

use std::path::{Path, PathBuf};

use super::{files, root};

pub(super) fn files_of(extensions: &[&str]) -> Vec<PathBuf> {
    let mut files = files();
    files.retain(|file| {
        extensions
            .iter()
            .any(|extension| file.extension() == Some(extension.as_ref()))
    });
    files
}

/// A page without its blocks of code.
fn prose(page: &Path) -> String {
    let text = std::fs::read_to_string(page).unwrap();
    text.split("```").step_by(2).collect()
}

/// The anchor that GitHub gives a line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim();
    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    Some(anchor)
}

/// The file to which a link on that page leads; None if the file or the heading is missing.
fn follow(page: &Path, link: &str) -> Option<PathBuf> {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let file = match file {
        "" => page.to_owned(),
        file => page.parent()?.join(file).canonicalize().ok()?,
    };
    let found = heading.is_empty()
        || prose(&file)
            .lines()
            .filter_map(anchor)
            .any(|found| found == heading);
    found.then_some(file)
}

#[test]
fn links_resolve_and_every_page_and_picture_is_linked() {
    let (mut faults, mut linked) = (Vec::new(), Vec::new());
    for page in files_of(&["md"]) {
        for rest in prose(&page).split("](").skip(1) {
            let (link, _) = rest.split_once(')').unwrap();
            match follow(&page, link) {
                Some(file) if file != page => linked.push(file),
                None if !link.contains("://") => faults.push(format!("{}: {link}", page.display())),
                _ => {}
            }
        }
    }
    for file in files_of(&["md", "png", "svg"]) {
        if file.starts_with(root().join("docs")) && !linked.contains(&file) {
            faults.push(format!("{} is on no page", file.display()));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(linked.len() > 100, "only {} links were found", linked.len());
}

#[test]
fn pages_that_code_and_alerts_name_exist() {
    let (readme, mut named) = (root().join("README.md"), 0);
    for file in files_of(&["rs", "yaml", "tpl", "txt", "sh"]) {
        let text = std::fs::read_to_string(&file).unwrap();
        let words =
            text.split(|letter: char| !letter.is_alphanumeric() && !"/.#-".contains(letter));
        for link in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            let found = follow(&readme, link.trim_end_matches('.'));
            assert!(found.is_some(), "{}: {link}", file.display());
            named += 1;
        }
    }
    assert!(named > 20, "only {named} links were found");
}
