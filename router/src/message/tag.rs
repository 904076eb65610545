//! `missingKey: Assign`. A tag such as `{sm.1a2b3}` before an id leads to one slot, whatever the id
//! is. It is a hash tag, so every router, agent and client finds that slot without any state. Only
//! the client sees it: the router puts it on in responses, and takes it off in requests.

use std::sync::LazyLock;

use hyper::HeaderMap;
use hyper::header::SET_COOKIE;
use slotmesh_map::slot::{SLOT_COUNT, Slot, slot_of_key};

use super::key::KeySource;
use super::{cookie, headers};

const PREFIX: &str = "sm.";
const DIGITS: usize = 5;

/// For each slot, the first number whose tag hashes to it.
static NUMBERS: LazyLock<Vec<Option<u32>>> = LazyLock::new(|| {
    let mut numbers = vec![None; SLOT_COUNT.into()];
    let mut missing = numbers.len();
    for number in 0..1 << (4 * DIGITS) {
        let slot = slot_of_key(tag_of(number).as_bytes());
        if let Some(place @ None) = numbers.get_mut(usize::from(slot.number())) {
            *place = Some(number);
            missing -= 1;
        }
        if missing == 0 {
            break;
        }
    }
    numbers
});

fn tag_of(number: u32) -> String {
    format!("{{{PREFIX}{number:0DIGITS$x}}}")
}

pub fn tag(slot: Slot) -> String {
    let number = NUMBERS.get(usize::from(slot.number())).copied().flatten();
    tag_of(number.unwrap_or_default())
}

/// The id behind the tag, if the value has a tag. A front end that parses cookies and writes them
/// anew may have percent-encoded the braces.
pub fn untagged(value: &[u8]) -> Option<&[u8]> {
    let (digits, rest) = strip_brace(value, b'{', b"%7B")?
        .strip_prefix(PREFIX.as_bytes())?
        .split_at_checked(DIGITS)?;
    let rest = strip_brace(rest, b'}', b"%7D")?;
    digits.iter().all(u8::is_ascii_hexdigit).then_some(rest)
}

fn strip_brace<'a>(text: &'a [u8], brace: u8, encoded: &[u8]) -> Option<&'a [u8]> {
    text.strip_prefix(&[brace]).or_else(|| {
        let (start, rest) = text.split_at_checked(encoded.len())?;
        start.eq_ignore_ascii_case(encoded).then_some(rest)
    })
}

/// Takes the tags off a request. A key that consists of a tag is the router's own, and is removed.
pub fn remove(key: &KeySource, request: &mut HeaderMap) {
    match key {
        KeySource::Header(name) => {
            // Unlike cookies, headers are hashed as they are, so an encoded tag is none.
            headers::edit(request, name, |line| {
                untagged(line)
                    .filter(|_| line.starts_with(b"{"))
                    .map(<[u8]>::to_vec)
            });
        }
        KeySource::Cookie(name) => cookie::edit(request, |pair| {
            let (before, value) = cookie::split(pair, name)?;
            match untagged(value)? {
                id if matches!(id.trim_ascii(), b"" | b"\"") => Some(Vec::new()),
                id => Some([before, id].concat()),
            }
        }),
        _ => {}
    }
}

/// Tags the id in a response.
pub fn add(key: &KeySource, response: &mut HeaderMap, slot: Slot) {
    match key {
        KeySource::Header(name) => headers::edit(response, name, |id| {
            (!id.is_empty()).then(|| [tag(slot).as_bytes(), id].concat())
        }),
        KeySource::Cookie(name) => headers::edit(response, &SET_COOKIE, |line| {
            let (before, value) = cookie::split(line, name)?;
            // An empty value deletes the cookie.
            value.first().filter(|byte| !b";\"".contains(byte))?;
            Some([before, tag(slot).as_bytes(), value].concat())
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: Slot = Slot::new(7).unwrap();

    /// `TAG` stands for the tag of [`SLOT`].
    fn edited(key: &str, lines: &str, edit: impl Fn(&KeySource, &mut HeaderMap)) -> String {
        let mut headers = headers::text::parse(&lines.replace("TAG", &tag(SLOT)));
        edit(&key.parse().unwrap(), &mut headers);
        headers::text::print(&headers).replace(&tag(SLOT), "TAG")
    }

    #[test]
    fn every_slot_has_a_tag_that_leads_there_whatever_follows() {
        for slot in (0..SLOT_COUNT).filter_map(Slot::new) {
            let key = format!("{}{{other}}", tag(slot));
            assert_eq!(slot_of_key(key.as_bytes()), slot);
            assert_eq!(untagged(key.as_bytes()), Some(&b"{other}"[..]));
        }
    }

    #[test]
    fn the_application_sees_its_own_ids_and_no_tag() {
        for (key, before, after) in [
            ("header:id", "id: TAGabc", "id: abc"),
            ("header:id", "id: TAGTAGabc", "id: TAGabc"),
            ("header:id", "id: TAG", ""),
            ("header:id", "id: {user:42}.cart", "id: {user:42}.cart"),
            ("header:id", "id: {sm.hello}x", "id: {sm.hello}x"),
            ("cookie:id", "cookie: id=TAG", ""),
            ("cookie:id", "cookie: id=\"%7bsm.0000a%7d\"", ""),
            (
                "cookie:id",
                "cookie: id=%7Bsm.0000a%7Ds%3Ax",
                "cookie: id=s%3Ax",
            ),
            ("cookie:id", "cookie: id=TAG; a=TAG", "cookie: a=TAG"),
            ("cookie:id", "cookie: a=1; id=TAG; b=2", "cookie: a=1; b=2"),
            (
                "cookie:id",
                "cookie: id=\"TAGx\"; id=TAG",
                "cookie: id=\"x\"",
            ),
            (
                "cookie:id",
                "cookie: idx=TAG\ncookie: id=TAGx=",
                "cookie: idx=TAG\ncookie: id=x=",
            ),
        ] {
            assert_eq!(edited(key, before, remove), after);
        }
    }

    #[test]
    fn ids_are_tagged_unless_they_are_empty() {
        for (key, before, after) in [
            ("header:id", "id: abc", "id: TAGabc"),
            ("header:id", "a: b", "a: b"),
            (
                "cookie:id",
                "set-cookie: id=x; Path=/a",
                "set-cookie: id=TAGx; Path=/a",
            ),
            (
                "cookie:id",
                "set-cookie: id = \"x\"",
                "set-cookie: id = \"TAGx\"",
            ),
            ("cookie:id", "set-cookie: idx=1", "set-cookie: idx=1"),
            ("cookie:id", "set-cookie: id=; a", "set-cookie: id=; a"),
            ("cookie:id", "set-cookie: id=\"\"", "set-cookie: id=\"\""),
        ] {
            let add = |key: &KeySource, response: &mut HeaderMap| add(key, response, SLOT);
            assert_eq!(edited(key, before, add), after);
        }
    }
}
