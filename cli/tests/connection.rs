//! The program connects where the kubeconfig says. One server on loopback plays the proxies and the
//! API server behind them.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};
use std::thread;

const LIST: &str = "GET /apis/slotmesh.dev/v1alpha1/namespaces/team/gossipclusters";

/// Answers one request with an empty list, also inside a tunnel, and reports each line that it
/// gets.
fn serve(mut stream: &TcpStream, seen: &Sender<String>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    if reader.fill_buf()?.first() == Some(&5) {
        reader.read_exact(&mut [0; 3])?;
        stream.write_all(&[5, 0])?;
        let mut head = [0; 5];
        reader.read_exact(&mut head)?;
        let mut target = vec![0; usize::from(head[4]) + 2];
        reader.read_exact(&mut target)?;
        let _ = seen.send(format!("SOCKS {}", String::from_utf8_lossy(&target)));
        stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
    }
    let mut is_tunnel = false;
    for line in reader.lines() {
        let line = line?;
        is_tunnel |= line.starts_with("CONNECT");
        if !line.is_empty() {
            let _ = seen.send(line);
        } else if std::mem::take(&mut is_tunnel) {
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        } else {
            break;
        }
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{\"metadata\":{},\"items\":[]}")
}

/// What the server saw, and what the program complained of. `HERE` stands for the server's address.
fn run(arguments: &str, cluster: &str, variables: &[(&str, &str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let here = listener.local_addr().unwrap().to_string();
    let (seen, lines) = channel();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let seen = seen.clone();
            thread::spawn(move || serve(&stream, &seen));
        }
    });
    let folder = tempfile::tempdir().unwrap();
    let config = format!(
        "clusters: [{{name: a, cluster: {{insecure-skip-tls-verify: true, {cluster}}}}}]
users: [{{name: a, user: {{token: mine}}}}]
contexts: [{{name: a, context: {{cluster: a, user: a, namespace: team}}}}]
current-context: a"
    );
    std::fs::write(folder.path().join("config"), config.replace("HERE", &here)).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-slotmesh"))
        .args(arguments.split(' '))
        .current_dir(folder.path())
        .env_clear()
        .env("KUBECONFIG", "config")
        .envs(
            variables
                .iter()
                .map(|(name, value)| (name, value.replace("HERE", &here))),
        )
        .output()
        .unwrap();
    Vec::from_iter(lines.try_iter()).join("\n") + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn it_reaches_the_api_server() {
    let (direct, behind) = ("server: 'http://HERE'", "server: 'http://api.test:6443'");
    let by = |scheme| format!("{behind}, proxy-url: '{scheme}://HERE'");
    let tunnel = "CONNECT api.test:6443";
    for (cluster, variables, first) in [
        (direct, vec![], LIST),
        (direct, vec![("HTTPS_PROXY", "http://HERE")], LIST),
        (
            behind,
            vec![("https_proxy", "http://HERE"), ("NO_PROXY", "127.0.0.1")],
            tunnel,
        ),
        (&by("http"), vec![("NO_PROXY", "*")], tunnel),
        (&by("socks5"), vec![], "SOCKS api.test"),
    ] {
        let seen = run("status", cluster, &variables);
        assert!(seen.starts_with(first), "{cluster} {variables:?}: {seen}");
        for words in [LIST, "Bearer mine", "no GossipCluster"] {
            assert!(seen.contains(words), "{cluster} {variables:?}: {seen}");
        }
    }
}

#[test]
fn the_password_of_a_proxy_is_sent_and_never_shown() {
    let with = |proxy| {
        run(
            "status",
            "server: 'http://api.test:80'",
            &[("HTTPS_PROXY", proxy)],
        )
    };
    // me:pass
    assert!(with("http://me:pass@HERE").contains("Basic bWU6cGFzcw=="));
    let said = with("ftp://me:secret@HERE");
    assert!(
        said.contains("socks5://") && !said.contains("secret"),
        "{said}"
    );
}

#[test]
fn what_is_wrong_with_the_kubeconfig_or_the_proxy_settings_is_named() {
    let said = run("status", "", &[("KUBECONFIG", "missing")]);
    assert!(
        said.contains("cannot use the kubeconfig") && said.contains("missing"),
        "{said}"
    );
    let variables = [("HTTPS_PROXY", "http://HERE"), ("NO_PROXY", "a.test,")];
    let said = run("status", "server: 'http://HERE'", &variables);
    assert!(
        said.contains("NO_PROXY") && said.contains("empty"),
        "{said}"
    );
}

#[test]
fn doctor_keeps_to_a_namespace_that_is_named() {
    for (arguments, is_limited) in [("doctor", false), ("doctor -n shop", true)] {
        let seen = run(arguments, "server: 'http://HERE'", &[]);
        for kind in ["gossipclusters", "pods", "daemonsets", "events"] {
            let within = seen.contains(&format!("/namespaces/shop/{kind}"));
            assert_eq!(within, is_limited, "{seen}");
            assert_eq!(seen.matches(&format!("/{kind}?")).count(), 1, "{seen}");
        }
    }
}
