//! Requests and answers as they are on the wire. Each `\n` stands for CR LF, each `\r` for a bare
//! LF, and each other character for one byte.
//!
//! A case without `differs` must arrive through the router as it does directly, in both directions
//! and whichever version of HTTP the client and the pod speak.

/// The versions of client and pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    OneToOne,
    TwoToOne,
    OneToTwo,
    TwoToTwo,
}
use Way::{OneToOne, OneToTwo, TwoToOne, TwoToTwo};

const ALL: &[Way] = &[OneToOne, TwoToOne, OneToTwo, TwoToTwo];
const FROM_ONE: &[Way] = &[OneToOne, OneToTwo];
const FROM_TWO: &[Way] = &[TwoToOne, TwoToTwo];
const TO_ONE: &[Way] = &[OneToOne, TwoToOne];

pub struct Case {
    pub name: &'static str,
    pub request: String,
    pub answer: String,
    /// Some messages can only be written in HTTP/1.1.
    pub ways: &'static [Way],
    pub difference: Option<Difference>,
}

pub struct Difference {
    pub ways: &'static [Way],
    /// A part of what happens through the router; with `no ` before it, what does not.
    pub outcome: &'static str,
    pub reason: &'static str,
}

impl Case {
    fn only(self, ways: &'static [Way]) -> Self {
        Self { ways, ..self }
    }

    fn differs(self, outcome: &'static str, reason: &'static str) -> Self {
        self.differs_on(ALL, outcome, reason)
    }

    fn differs_on(self, ways: &'static [Way], outcome: &'static str, reason: &'static str) -> Self {
        let difference = Some(Difference {
            ways,
            outcome,
            reason,
        });
        Self { difference, ..self }
    }
}

fn case(name: &'static str, request: &str, answer: &str) -> Case {
    Case {
        name,
        request: request.into(),
        answer: answer.into(),
        ways: ALL,
        difference: None,
    }
}

fn request(name: &'static str, request: &str) -> Case {
    case(name, request, "HTTP/1.1 200 OK\nContent-Length: 2\n\nok")
}

fn target(name: &'static str, target: &str) -> Case {
    request(name, &format!("GET {target} HTTP/1.1\nHost: h\n\n"))
}

/// A POST with these headers, and what follows them.
fn post(name: &'static str, rest: &str) -> Case {
    request(name, &format!("POST /k HTTP/1.1\nHost: h\n{rest}"))
}

fn header(name: &'static str, lines: &str) -> Case {
    request(name, &format!("GET /k HTTP/1.1\nHost: h\n{lines}\n\n"))
}

fn answer(name: &'static str, answer: &str) -> Case {
    case(name, "GET /k HTTP/1.1\nHost: h\n\n", answer)
}

fn answer_header(name: &'static str, lines: &str) -> Case {
    answer(
        name,
        &format!("HTTP/1.1 200 OK\n{lines}\nContent-Length: 2\n\nok"),
    )
}

const ESCAPED: &str = "hyper's parser refuses the byte, and escaped it decodes to the same";
const AMBIGUOUS: &str = "two parsers could disagree on where the message ends";
const BROKEN_LINE: &str = "skipping broken lines could drop one that says where the request ends";
const ONE_HOP: &str = "it is meant for one connection only (RFC 9110 section 7.6.1)";
const NO_INTERIM: &str = "hyper cannot send interim responses";

#[rustfmt::skip]
pub fn all() -> Vec<Case> {
    let lines = |count: usize| (0..count).map(|n| format!("X-{n}: 1")).collect::<Vec<_>>();
    let long = |bytes: usize| format!("X-Long: {}", "a".repeat(bytes));
    let chunked = "Transfer-Encoding: chunked\n";
    vec![
        // Request lines
        target("dots and slashes", "//k/../a/./b//"),
        target("escapes, also broken ones", "/k%2Fa%zz?%00=%&a=b+c%"),
        target("empty query", "/k?"),
        target("brackets and the like", "/k/{a}|^[1]\\\"?a[]={b}|^`\\"),
        target("UTF-8", "/k\u{c3}\u{a9}?a=\u{c3}\u{a9}"),
        target("long target", &format!("/k?{}", "a".repeat(30_000))),
        target("JSON in the query", "/k?a={\"b\":1}").only(FROM_ONE)
            .differs("?a={%22b%22:1}", ESCAPED),
        target("angle brackets", "/k<`?a>1").only(FROM_ONE).differs("/k%3C%60?a%3E1", ESCAPED),
        target("Latin-1", "/k?name=José").only(FROM_ONE).differs("=Jos%E9", ESCAPED),
        target("such bytes in HTTP/2", "/k?a={\"b\":1}").only(FROM_TWO)
            .differs("client: no answer", "h2 resets the stream, and compression hides the bytes"),
        target("fragment", "/k#a").only(FROM_ONE)
            .differs("pod: GET /k\n", "a fragment is for the browser; hyper drops it"),
        target("space in the target", "/k a").only(FROM_ONE)
            .differs("client: 400", "the end of the target is ambiguous"),
        request("two spaces", "GET  /k HTTP/1.1\nHost: h\n\n").only(FROM_ONE)
            .differs("client: 400", "hyper-util cannot allow it, and no known client sends it"),
        request("empty line first", "\nGET /k HTTP/1.1\nHost: h\n\n").only(FROM_ONE),
        request("bare line feeds", "GET /k HTTP/1.1\rHost: h\r\r").only(FROM_ONE),
        request("HTTP/1.0", "GET /k HTTP/1.0\nHost: h\n\n").only(FROM_ONE),
        request("HTTP/1.0 without a host", "GET /k HTTP/1.0\n\n").only(FROM_ONE)
            .differs("host: slotmesh-router", "the later versions demand a host"),
        request("WebDAV", "PROPFIND /k HTTP/1.1\nHost: h\nContent-Length: 1\n\na"),
        request("method in lower case", "patch /k HTTP/1.1\nHost: h\n\n"),
        request("OPTIONS *", "OPTIONS * HTTP/1.1\nHost: h\n\n").only(FROM_ONE),
        request("CONNECT", "CONNECT h:1 HTTP/1.1\nHost: h\n\n").only(FROM_ONE)
            .differs("client: 501", "a tunnel has no key"),

        // Headers of requests
        header("case of names", "SOAPAction: a\nx-lower: b\nX-UPPER: c"),
        header("underscores and dots", "X_Api.Key: a"),
        header("repeated and empty", "X-A: 1\nX-B:\nX-A: 2"),
        header("Latin-1 and tabs", "X-A: é\tb"),
        header("range and condition", "Range: bytes=0-1\nIf-None-Match: \"a\""),
        header("many headers", &lines(500).join("\n")),
        header("large header", &long(60_000)),
        header("two lines of cookies", "Cookie: a=1\nCookie: b=2")
            .differs_on(&[TwoToOne], "a=1; b=2", "HTTP/1.1 has one (RFC 9113 section 8.2.3)"),
        request("host with port and case", "GET /k HTTP/1.1\nHost: A_b.Example.:8080\n\n"),
        request("host of IPv6", "GET /k HTTP/1.1\nHost: [::1]:80\n\n"),
        header("huge header", &long(200_000)).differs("client: 431", "memory needs a limit"),
        header("two hosts", "Host: other").only(FROM_ONE)
            .differs("client: 400", "the host may be the key"),
        header("folded", "X-A: 1\n 2").only(FROM_ONE).differs("client: 400", BROKEN_LINE),
        header("space before colon", "X-A : 1").only(FROM_ONE).differs("client: 400", BROKEN_LINE),
        header("name in brackets", "X[a]: 1").only(FROM_ONE).differs("client: 400", BROKEN_LINE),
        header("control byte", "X-A: \x01").only(FROM_ONE).differs("client: 400", BROKEN_LINE),
        header("named by Connection", "Connection: X-A\nX-A: 1").only(FROM_ONE)
            .differs("no X-A", ONE_HOP),
        header("upgrade to h2c", "Connection: Upgrade\nUpgrade: h2c").only(FROM_ONE)
            .differs("no h2c", "later requests would reach this pod whatever their key"),
        header("the router's own", "Slotmesh-Forged: 1")
            .differs("no Forged", "applications trust these headers"),

        // Bodies of requests
        post("length", "Content-Length: 2\n\nab"),
        post("empty", "Content-Length: 0\n\n"),
        post("neither length nor chunks", "\n"),
        post("large", &format!("Content-Length: 600000\n\n{}", "a".repeat(600_000))),
        post("chunks", &format!("{chunked}\n1\na\n2;x=y\nbc\n0\n\n")),
        post("no chunks", &format!("{chunked}\n0\n\n")),
        post("trailer", &format!("{chunked}Trailer: sum\n\n1\na\n0\nsum: 1\n\n")),
        post("unannounced trailer", &format!("{chunked}\n1\na\n0\nsum: 1\n\n"))
            .differs_on(TO_ONE, "no sum", "hyper writes only trailers that Trailer names"),
        request("GET with a body", "GET /k HTTP/1.1\nHost: h\nContent-Length: 1\n\na"),
        request("DELETE in chunks", &format!("DELETE /k HTTP/1.1\nHost: h\n{chunked}\n1\na\n0\n\n")),
        post("the same length twice", "Content-Length: 1\nContent-Length: 1\n\na").only(FROM_ONE),
        post("two lengths", "Content-Length: 1\nContent-Length: 2\n\na").only(FROM_ONE)
            .differs("client: 400", AMBIGUOUS),
        post("signed length", "Content-Length: +1\n\na").only(FROM_ONE)
            .differs("client: 400", AMBIGUOUS),
        post("chunks and a length", &format!("Content-Length: 3\n{chunked}\n1\na\n0\n\n"))
            .only(FROM_ONE).differs("no length: 3", "chunks win (RFC 9112 section 6.3)"),
        post("compressed chunks", "Transfer-Encoding: gzip, chunked\n\n0\n\n").only(FROM_ONE)
            .differs("client: 501", AMBIGUOUS),
        post("chunked twice", &format!("{chunked}{chunked}\n0\n\n")).only(FROM_ONE)
            .differs("client: 501", AMBIGUOUS),
        case("100-continue", "PUT /k HTTP/1.1\nHost: h\nExpect: 100-continue\nContent-Length: 1\n\na",
            "HTTP/1.1 100 Continue\n\nHTTP/1.1 204 No Content\n\n").only(TO_ONE)
            .differs_on(FROM_TWO, "no interim", NO_INTERIM),

        // Heads of answers
        answer("own reason", "HTTP/1.1 299 All Fine\nContent-Length: 0\n\n"),
        answer("no reason", "HTTP/1.1 200\nContent-Length: 0\n\n").only(TO_ONE),
        answer("status 999", "HTTP/1.1 999 Denied\nContent-Length: 0\n\n"),
        answer("bare line feeds back", "HTTP/1.1 200 OK\rContent-Length: 1\r\ra").only(TO_ONE),
        answer("redirect", "HTTP/1.1 302 Found\nLocation: //h/a b\nContent-Length: 0\n\n"),
        answer("early hints", "HTTP/1.1 103 Hints\n\nHTTP/1.1 204 No Content\n\n").only(TO_ONE)
            .differs("no interim", NO_INTERIM),
        answer("unasked switch", "HTTP/1.1 101 Go\nUpgrade: a\n\n").only(TO_ONE)
            .differs("client: 502", "the client would not understand what follows"),
        answer_header("case of names back", "X-Request-ID: 1\nETag: \"a\"\nWWW-Authenticate: b"),
        answer_header("cookies", "Set-Cookie: a=1\nX-B:\nSet-Cookie: b=é"),
        answer_header("folded back", "Content-Security-Policy: a;\n  b").only(TO_ONE),
        answer_header("space before colon back", "X-A : 1").only(TO_ONE),
        answer_header("line without a colon", "debug output").only(TO_ONE),
        answer_header("name with a space", "X A: 1").only(TO_ONE)
            .differs("no X A", "hyper cannot hold such a name, and browsers skip the line too"),
        answer_header("many headers back", &lines(500).join("\n")),
        answer_header("large header back", &long(100_000)),
        answer_header("huge header back", &long(400_000)).only(TO_ONE)
            .differs("client: 502", "memory needs a limit"),
        answer_header("named by Connection back", "Connection: X-A\nX-A: 1").only(TO_ONE)
            .differs("no X-A", ONE_HOP),

        // Bodies of answers
        case("HEAD", "HEAD /k HTTP/1.1\nHost: h\n\n", "HTTP/1.1 200 OK\nContent-Length: 7\n\n"),
        case("HEAD in chunks", "HEAD /k HTTP/1.1\nHost: h\n\n", &format!("HTTP/1.1 200 OK\n{chunked}\n")),
        answer("304", "HTTP/1.1 304 Not Modified\nETag: \"a\"\n\n"),
        answer("304 with a length", "HTTP/1.1 304 Not Modified\nContent-Length: 7\n\n").only(TO_ONE)
            .differs_on(FROM_ONE, "no length", "hyper writes none for a 304, and caches need none"),
        answer("204 with a length", "HTTP/1.1 204 No Content\nContent-Length: 7\n\n").only(TO_ONE)
            .differs("no length", "clients of HTTP/2 refuse it (RFC 9110 section 8.6)"),
        answer("chunks back", &format!("HTTP/1.1 200 OK\n{chunked}\n1;x\na\n0\n\n")),
        answer("chunked twice back", &format!("HTTP/1.1 200 OK\n{chunked}{chunked}\n1\na\n0\n\n"))
            .only(TO_ONE),
        answer("until the end", "HTTP/1.0 200 OK\n\nab").only(TO_ONE),
        case("chunks to HTTP/1.0", "GET /k HTTP/1.0\nHost: h\n\n",
            &format!("HTTP/1.1 200 OK\n{chunked}\n1\na\n0\n\n")).only(FROM_ONE),
        case("trailer back", "GET /k HTTP/1.1\nHost: h\nTE: trailers\n\n",
            &format!("HTTP/1.1 200 OK\n{chunked}Trailer: sum\n\n1\na\n0\nsum: 1\n\n")),
        answer("unasked trailer", &format!("HTTP/1.1 200 OK\n{chunked}\n1\na\n0\nsum: 1\n\n"))
            .differs_on(FROM_ONE, "no sum", "hyper writes only trailers that TE and Trailer allow"),
        answer("too short", "HTTP/1.1 200 OK\nContent-Length: 7\n\nab").only(TO_ONE),
        answer("no last chunk", &format!("HTTP/1.1 200 OK\n{chunked}\n1\na\n")).only(TO_ONE),
        answer("too long", "HTTP/1.1 200 OK\nContent-Length: 1\n\nab").only(TO_ONE),
        answer_header("the same length twice back", "Content-Length: 2").only(TO_ONE),
        answer_header("two lengths back", "Content-Length: 1").only(TO_ONE)
            .differs("client: 502", AMBIGUOUS),
        answer("chunks in HTTP/1.0", &format!("HTTP/1.0 200 OK\n{chunked}\n0\n\n")).only(TO_ONE)
            .differs("client: 502", AMBIGUOUS),
        answer("compressed chunks back", "HTTP/1.1 200 OK\nTransfer-Encoding: gzip, chunked\n\n0\n\n")
            .only(TO_ONE).differs("client: 502", AMBIGUOUS),
    ]
}
