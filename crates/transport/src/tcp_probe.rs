//! A TCP connection for probes, which tells a closed port from a firewall that rejects.
//!
//! `connect` fails with ECONNREFUSED for both. But a closed port answers with a TCP reset, and
//! iptables' REJECT, with which k3s enforces NetworkPolicies, with the ICMP message "port
//! unreachable". Since Linux 5.8 a socket that asks for it finds that message in its error queue.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{sock_extended_err, sockaddr_in6};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Connects to an address.
///
/// # Errors
/// [`io::ErrorKind::ConnectionRefused`] if no process uses the port, and
/// [`io::ErrorKind::PermissionDenied`] if a firewall rejects the connection.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    // A sandbox such as gVisor may lack the option. Then a rejection looks like a closed port.
    let _ = match address {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true),
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true),
    };
    // This holds back the last packet of the handshake, for `abort`. Without the option, the server
    // sees the connection.
    let _ = socket.set_tcp_quickack(false);
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(Errno::EINPROGRESS as i32) => return Err(error),
        _ => {}
    }
    let stream = TcpStream::from_std(socket.into())?;
    // A message that arrives during the call above only enters the queue, and ends nothing.
    let ready = stream.ready(Interest::WRITABLE | Interest::ERROR).await?;
    if !ready.is_error() {
        return Ok(stream);
    }
    match (icmp_error(&stream), stream.take_error()?) {
        (Some(Errno::ECONNREFUSED), _) => Err(io::ErrorKind::PermissionDenied.into()),
        (_, Some(error)) => Err(error),
        (other, None) => Err(other.unwrap_or(Errno::EHOSTUNREACH).into()),
    }
}

/// Ends a new connection by a reset, before the server's kernel has queued it for the process.
/// Node.js accepts one connection in each turn of its event loop, so when that loop is slow, probes
/// would keep users waiting.
pub fn abort(stream: TcpStream) {
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
    drop(stream);
}

fn icmp_error(stream: &TcpStream) -> Option<Errno> {
    let mut space = nix::cmsg_space!(sock_extended_err, sockaddr_in6);
    let flags = MsgFlags::MSG_ERRQUEUE;
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut [], Some(&mut space), flags).ok()?;
    message.cmsgs().ok()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            Some(Errno::from_raw(error.ee_errno.cast_signed()))
        }
        _ => None,
    })
}
