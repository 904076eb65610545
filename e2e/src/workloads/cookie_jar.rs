//! The cookies of a browser that stays on one site, below every path that a cookie names, and for
//! less time than any cookie lasts. `tests/cookies.rs` has a real browser.

use anyhow::{Context, Result};
use hyper::HeaderMap;
use hyper::header::SET_COOKIE;

/// Cookies in the order in which they were first set.
#[derive(Debug, Default)]
pub struct CookieJar(Vec<(Scope, String)>);

/// Cookies that differ in any of these are kept side by side (RFC 6265, 5.3).
#[derive(Debug, PartialEq)]
struct Scope {
    name: String,
    domain: Option<String>,
    path: Option<String>,
    is_partitioned: bool,
}

impl CookieJar {
    /// Sets and deletes the cookies of an answer.
    ///
    /// # Errors
    /// When one is malformed.
    pub fn store(&mut self, headers: &HeaderMap) -> Result<()> {
        for line in headers.get_all(SET_COOKIE) {
            let mut parts = line.to_str()?.split(';').map(str::trim);
            let pair = parts.next().and_then(|pair| pair.split_once('='));
            let (name, value) = pair.context("a cookie without a value")?;
            let attribute = |prefix| parts.clone().find_map(|part| part.strip_prefix(prefix));
            let scope = Scope {
                name: name.to_owned(),
                domain: attribute("Domain=").map(str::to_owned),
                path: attribute("Path=").map(str::to_owned),
                is_partitioned: attribute("Partitioned").is_some(),
            };
            if attribute("Max-Age=") == Some("0") {
                self.0.retain(|(known, _)| *known != scope);
            } else if let Some((_, old)) = self.0.iter_mut().find(|(known, _)| *known == scope) {
                value.clone_into(old);
            } else {
                self.0.push((scope, value.to_owned()));
            }
        }
        Ok(())
    }

    /// The value of the header `Cookie`: longer paths first, and then older cookies.
    #[must_use]
    pub fn header(&self) -> Option<String> {
        let mut cookies = Vec::from_iter(&self.0);
        cookies.sort_by_key(|(scope, _)| std::cmp::Reverse(scope.path.as_ref().map(String::len)));
        let pair = |(scope, value): &(Scope, String)| format!("{}={value}", scope.name);
        let pairs = Vec::from_iter(cookies.into_iter().map(pair));
        (!pairs.is_empty()).then(|| pairs.join("; "))
    }
}
