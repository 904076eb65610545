//! The one way in which a test is skipped: with a message on a developer's machine, and never in
//! CI.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// The file in which `make test` collects the skips, to list them at its end.
const SKIPS: &str = "SLOTMESH_SKIPS";
/// Names, separated by commas, what a CI machine is known to be unable to run.
const MAY_SKIP: &str = "SLOTMESH_MAY_SKIP";

/// Says that `what` is not tested, and why.
///
/// # Errors
/// With `CI=true`, where a green run must mean that everything was tested.
pub fn skip(what: &str, why: &str) -> Result<()> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    ensure!(
        is_allowed(what, &variable("CI"), &variable(MAY_SKIP)),
        "cannot test {what}: {why}; CI=true allows no skip, unless {MAY_SKIP} names `{what}`"
    );
    // Not println, whose output a test that passes would swallow.
    writeln!(std::io::stdout(), "skipped: {what}: {why}")?;
    if let Some(path) = std::env::var_os(SKIPS) {
        append(Path::new(&path), what, why).context(SKIPS)?;
    }
    Ok(())
}

fn append(path: &Path, what: &str, why: &str) -> std::io::Result<()> {
    let mut skips = File::options().create(true).append(true).open(path)?;
    skips.write_all(format!("{what}: {why}\n").as_bytes())
}

/// Whether a program could not be started because it is not installed. One that ran and failed is
/// never a reason to skip.
#[must_use]
pub fn is_not_installed(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<std::io::Error>();
    error.is_some_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

fn is_allowed(what: &str, ci: &str, may_skip: &str) -> bool {
    ci != "true" || may_skip.split(',').any(|name| name.trim() == what)
}

#[cfg(test)]
mod tests {
    use super::{append, is_allowed};

    #[test]
    fn the_first_skip_creates_the_list() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("skips");
        append(&path, "real nodes", "no root").unwrap();
        append(&path, "page", "no browser").unwrap();
        let list = std::fs::read_to_string(path).unwrap();
        assert_eq!(list, "real nodes: no root\npage: no browser\n");
    }

    #[test]
    fn ci_skips_only_what_is_named() {
        assert!(is_allowed("valkey", "", ""));
        assert!(!is_allowed("valkey", "true", ""));
        assert!(!is_allowed("valkey", "true", "valkey_moves"));
        assert!(is_allowed("real nodes", "true", "page, real nodes"));
    }
}
