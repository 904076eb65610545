//! Which proxy the environment names for a server, by the rules of Go, which are those of kubectl.
//! The matchers of kube and hyper-util have other rules for subdomains, ports and empty entries.

use std::net::IpAddr;

use hyper::Uri;
use ipnet::IpNet;

/// The proxy for this server. `variable` reads a variable that is set and not empty.
pub(super) fn proxy_for(server: &Uri, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let read = |name: &str| variable(name).or_else(|| variable(&name.to_lowercase()));
    let (name, usual_port) = match server.scheme_str()? {
        "http" => ("HTTP_PROXY", 80),
        _ => ("HTTPS_PROXY", 443),
    };
    let host = server.host()?.to_lowercase();
    let port = server.port_u16().unwrap_or(usual_port);
    let is_local = host == "localhost" || address(&host).is_some_and(|ip| ip.is_loopback());
    let exceptions = read("NO_PROXY").unwrap_or_default().to_lowercase();
    let is_excepted = exceptions
        .split(',')
        .any(|entry| covers(entry.trim(), &host, port));
    read(name).filter(|_| !is_local && !is_excepted)
}

fn covers(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    // With any other port, the entry equals no host.
    let name = entry.strip_suffix(&format!(":{port}"));
    let name = name.filter(|_| address(entry).is_none()).unwrap_or(entry);
    if let Some(ip) = address(host) {
        return address(name) == Some(ip)
            || entry.parse().is_ok_and(|net: IpNet| net.contains(&ip));
    }
    let domain = name
        .strip_prefix("*.")
        .or(name.strip_prefix('.'))
        .unwrap_or(name);
    !domain.is_empty() && (host == name || host.ends_with(&format!(".{domain}")))
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_about_the_server() {
        for (server, exceptions, is_direct) in [
            ("https://api.corp.test", "", false),
            ("https://api.corp.test", "proxy.test", false),
            ("https://api.corp.test", "a.test,, CORP.test ,", true),
            ("https://api.corp.test", "orp.test", false),
            ("https://api.corp.test", "*.corp.test", true),
            ("https://api.corp.test", ".corp.test:443", true),
            ("https://corp.test", ".corp.test", false),
            ("https://corp.test:6443", "corp.test:443", false),
            ("https://192.0.2.7", "a.test,*", true),
            ("https://192.0.2.7", "192.0.2.0/24", true),
            ("https://192.0.2.7", "192.0.2.8/29,2.7", false),
            ("https://192.0.2.7:6443", "192.0.2.7:6443", true),
            ("https://[2001:db8::1:443]", "2001:db8::1:443", true),
            ("https://[2001:db8::1]:6443", "[2001:db8::1]:6443", true),
            ("https://127.0.0.1:6443", "", true),
            ("https://localhost", "", true),
            ("http://api.corp.test", "", true),
        ] {
            let proxy = proxy_for(&Uri::from_static(server), |name| match name {
                "https_proxy" => Some("proxy.test:3128".to_owned()),
                "NO_PROXY" => Some(exceptions.to_owned()),
                _ => None,
            });
            assert_eq!(proxy.is_none(), is_direct, "{server} with {exceptions}");
        }
    }
}
