//! nginx and HAProxy, from the `PATH`.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::rig::skip;

/// A running proxy. Dropping it kills the process.
pub struct Peer {
    pub ports: Vec<SocketAddr>,
    child: Child,
    _folder: TempDir,
    _reserved: Vec<TcpSocket>,
}

impl Peer {
    /// `http` gives the content of the block of that name.
    pub fn nginx(ports: usize, http: impl Fn(&[SocketAddr]) -> String) -> Option<Self> {
        let flags = ["-p", ".", "-e", "log", "-c"];
        Self::start("nginx", &flags, ports, |ports| {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
            let paths = paths
                .map(|kind| format!("{kind}_temp_path {kind};"))
                .concat();
            format!(
                "daemon off; master_process off; pid pid; error_log log; events {{}}
                 http {{ access_log off; {paths} {} }}",
                http(ports)
            )
        })
    }

    /// An Ingress that speaks h2c to the router.
    pub fn haproxy(router: SocketAddr) -> Option<Self> {
        Self::start("haproxy", &["-db", "-f"], 1, |ports| {
            format!(
                "global\n maxconn 100\nlisten ingress\n mode http\n timeout connect 60s\n timeout \
                 client 60s\n timeout server 60s\n bind {}\n server router {router} proto h2\n",
                ports[0]
            )
        })
    }

    fn start(
        program: &str,
        flags: &[&str],
        ports: usize,
        settings: impl Fn(&[SocketAddr]) -> String,
    ) -> Option<Self> {
        // Bound and not listening: no other test gets the port, but the program can listen on it.
        let reserve = |_| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket
        };
        let reserved: Vec<TcpSocket> = (0..ports).map(reserve).collect();
        let ports: Vec<_> = reserved
            .iter()
            .map(|socket| socket.local_addr().unwrap())
            .collect();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("conf"), settings(&ports)).unwrap();
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.env("PATH", path).current_dir(&folder);
        let child = match command.args(flags).arg("conf").spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                skip(
                    &format!("the router beside {program}"),
                    "it is not installed",
                );
                return None;
            }
            started => started.unwrap(),
        };
        let mut peer = Self {
            ports,
            child,
            _folder: folder,
            _reserved: reserved,
        };
        while peer
            .ports
            .iter()
            .any(|address| TcpStream::connect(address).is_err())
        {
            assert_eq!(peer.child.try_wait().unwrap(), None, "{program} has ended");
            std::thread::sleep(Duration::from_millis(20));
        }
        Some(peer)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
