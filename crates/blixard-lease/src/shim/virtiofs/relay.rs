//! Forwards the vhost-user messages between a hypervisor and virtiofsd, and wakes both sides after a pause.
//!
//! virtiofsd drops the notifications of a queue that is stopped. A request that was under way when the guest was paused
//! would then never finish. A needless notification is harmless. Requests and their data do not pass through here.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};

/// The requests that pass a queue's eventfd, for notifications to virtiofsd and to the guest.
const SET_VRING_KICK: u32 = 12;
const SET_VRING_CALL: u32 = 13;
/// The limits of virtiofsd.
const PAYLOAD_MAX: usize = 4096;
const FILES_MAX: usize = 32;
const ANON_INODE_FS_MAGIC: rustix::fs::FsWord = 0x0904_1934;
/// Not every message has a reply that shows when it has taken effect. So the queues are woken after doubling delays.
const FIRST_DELAY: Duration = Duration::from_millis(5);
const LAST_DELAY: Duration = Duration::from_secs(30);

struct Message {
    /// The request, its flags, and the size of the payload.
    header: [[u8; 4]; 3],
    payload: Vec<u8>,
    files: Vec<OwnedFd>,
}

/// Returns a listening socket for virtiofsd, and the one connection that it will accept.
///
/// The socket has no path that a hypervisor could replace. Its backlog holds one connection, so this fails if another
/// process has connected first.
pub(super) fn connect() -> io::Result<(OwnedFd, UnixStream)> {
    let socket = |flags| net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None);
    let listener = socket(SocketFlags::CLOEXEC)?;
    net::bind(&listener, &SocketAddrUnix::new_unnamed())?;
    net::listen(&listener, 0)?;
    let stream = UnixStream::from(socket(SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?);
    net::connect(&stream, &net::getsockname(&listener)?)?;
    stream.set_nonblocking(false)?;
    Ok((listener, stream))
}

/// Returns when either side has disconnected.
pub(super) fn run(hypervisor: &UnixStream, virtiofsd: &UnixStream) {
    std::thread::scope(|scope| {
        for (from, to) in [(hypervisor, virtiofsd), (virtiofsd, hypervisor)] {
            scope.spawn(move || {
                if let Err(error) = forward(from, to) {
                    crate::shim::log(&format_args!("the connection to virtiofsd has ended: {error}"));
                }
                drop(to.shutdown(Shutdown::Both));
            });
        }
    });
}

fn forward(from: &UnixStream, to: &UnixStream) -> io::Result<()> {
    let mut eventfds = BTreeMap::new();
    while let Some(mut message) = receive(from)? {
        send(to, &message)?;
        let [request, ..] = message.header.map(u32::from_ne_bytes);
        if matches!(request, SET_VRING_KICK | SET_VRING_CALL) {
            // This process runs as root, so it writes to no file of the hypervisor's choice.
            let is_anonymous =
                |file: &OwnedFd| rustix::fs::fstatfs(file).is_ok_and(|fs| fs.f_type == ANON_INODE_FS_MAGIC);
            let queue = message.payload.first().copied();
            eventfds.insert((request, queue), message.files.pop().filter(is_anonymous));
        }
        let mut delay = FIRST_DELAY;
        while delay <= LAST_DELAY && stays_silent(from, delay)? {
            for eventfd in eventfds.values().flatten() {
                rustix::io::write(eventfd, &1_u64.to_ne_bytes())?;
            }
            delay *= 2;
        }
    }
    Ok(())
}

fn stays_silent(stream: &UnixStream, time: Duration) -> io::Result<bool> {
    let timeout = time.try_into().map_err(io::Error::other)?;
    Ok(retry_on_intr(|| poll(&mut [PollFd::new(stream, PollFlags::IN)], Some(&timeout)))? == 0)
}

fn receive(mut from: &UnixStream) -> io::Result<Option<Message>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut header = [[0; 4]; 3];
    // The files arrive with the first byte.
    let (first, rest) = header.as_flattened_mut().split_at_mut(1);
    let mut first = [IoSliceMut::new(first)];
    if retry_on_intr(|| net::recvmsg(from, &mut first, &mut control, RecvFlags::CMSG_CLOEXEC))?.bytes == 0 {
        return Ok(None);
    }
    let mut files = Vec::new();
    for part in control.drain() {
        if let RecvAncillaryMessage::ScmRights(passed) = part {
            files.extend(passed);
        }
    }
    from.read_exact(rest)?;
    let [.., size] = header.map(u32::from_ne_bytes);
    let size = usize::try_from(size).ok().filter(|size| *size <= PAYLOAD_MAX);
    let mut payload = vec![0; size.ok_or_else(|| io::Error::other("a message is too long"))?];
    from.read_exact(&mut payload)?;
    Ok(Some(Message { header, payload, files }))
}

fn send(mut to: &UnixStream, message: &Message) -> io::Result<()> {
    let files: Vec<_> = message.files.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&files)) {
        return Err(io::Error::other("a message has too many files"));
    }
    let bytes = [message.header.as_flattened(), &message.payload].concat();
    let sent =
        retry_on_intr(|| net::sendmsg(to, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL))?;
    to.write_all(bytes.split_at(sent).1)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use rustix::event::{EventfdFlags, Timespec, eventfd};

    use super::*;

    /// Returns the ends of the hypervisor and of virtiofsd.
    fn start() -> (UnixStream, UnixStream) {
        let (hypervisor, accepted) = UnixStream::pair().unwrap();
        let (listener, connected) = connect().unwrap();
        std::thread::spawn(move || run(&accepted, &connected));
        (hypervisor, UnixListener::from(listener).accept().unwrap().0)
    }

    #[test]
    fn wakes_both_sides_and_writes_to_no_file() {
        let (hypervisor, virtiofsd) = start();
        let pass = |request: u32, queue: u64, file: OwnedFd| {
            let (header, payload) = ([request, 1, 8].map(u32::to_ne_bytes), queue.to_le_bytes());
            send(&hypervisor, &Message { header, payload: payload.into(), files: vec![file] }).unwrap();
            let mut received = receive(&virtiofsd).unwrap().unwrap();
            assert_eq!((received.header, received.payload), (header, payload.into()));
            received.files.pop().unwrap()
        };
        let file = pass(SET_VRING_KICK, 0, tempfile::tempfile().unwrap().into());
        for request in [SET_VRING_KICK, SET_VRING_CALL] {
            let passed = pass(request, 1, eventfd(0, EventfdFlags::CLOEXEC).unwrap());
            let limit = Timespec { tv_sec: 20, tv_nsec: 0 };
            assert_eq!(poll(&mut [PollFd::new(&passed, PollFlags::IN)], Some(&limit)), Ok(1));
        }
        assert_eq!(rustix::fs::fstat(file).unwrap().st_size, 0);
        drop(hypervisor);
        assert!(receive(&virtiofsd).unwrap().is_none());
    }

    #[test]
    fn oversized_message_ends_both_connections() {
        let (mut hypervisor, virtiofsd) = start();
        hypervisor.write_all(&[0xff; 12]).unwrap();
        assert!(receive(&virtiofsd).unwrap().is_none());
        assert!(receive(&hypervisor).unwrap().is_none());
    }
}
