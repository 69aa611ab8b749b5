//! The standard output and error pipes of a sandboxed program, read with size limits.

use std::io;
use std::os::fd::OwnedFd;

use blixard_core::ports::sandbox::{Access, LimitReached, Limits, SandboxError, StderrSink};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::unix::pipe::Receiver;

/// Read size in bytes: the default capacity of a pipe.
const CHUNK: usize = 64 * 1024;

/// The read ends of a sandboxed program's stdout and stderr pipes.
#[derive(Debug)]
pub(super) struct Streams {
    stdout: Receiver,
    stderr: Receiver,
}

/// The program's own ends of its standard streams.
#[derive(Debug)]
pub(super) struct Ends {
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
}

pub(super) fn pipes(access: &Access) -> io::Result<(Streams, Ends)> {
    let (stdout, stdout_end) = io::pipe()?;
    let (stderr, stderr_end) = io::pipe()?;
    let streams = Streams {
        stdout: Receiver::from_owned_fd(stdout.into())?,
        stderr: Receiver::from_owned_fd(stderr.into())?,
    };
    let stdin = access.input.as_ref().map(|input| input.0.try_clone()).transpose()?;
    let stdout_end = if access.merges_output { stderr_end.try_clone()? } else { stdout_end };
    Ok((streams, Ends { stdin, stdout: stdout_end.into(), stderr: stderr_end.into() }))
}

impl Streams {
    /// Reads stdout and stderr to EOF, and returns stdout.
    pub(super) async fn read(self, limits: Limits, stderr: StderrSink<'_>) -> Result<Vec<u8>, SandboxError> {
        let mut kept = Vec::new();
        let mut keep = |bytes: &[u8]| kept.extend_from_slice(bytes);
        tokio::try_join!(
            read(self.stdout, limits.stdout_max, &mut keep),
            read(self.stderr, limits.stderr_max, stderr)
        )?;
        Ok(kept)
    }
}

/// Forwards one output stream of a sandboxed program to `sink`. Fails once it exceeds `max` bytes.
async fn read(
    mut stream: impl AsyncRead + Unpin,
    max: u64,
    sink: &mut (dyn FnMut(&[u8]) + Send),
) -> Result<(), SandboxError> {
    let mut chunk = vec![0; CHUNK];
    let mut seen = 0;
    loop {
        let count = stream.read(&mut chunk).await.map_err(|cause| SandboxError::Lost {
            reason: format!("cannot read the program's output: {cause}"),
        })?;
        let Some(bytes) = chunk.get(..count).filter(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        seen += count as u64;
        if seen > max {
            return Err(SandboxError::Limit(LimitReached::Output(max)));
        }
        sink(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    async fn read_of(bytes: &[u8], max: u64) -> (Result<(), SandboxError>, Vec<u8>) {
        let mut seen = Vec::new();
        let result = read(bytes, max, &mut |chunk: &[u8]| seen.extend_from_slice(chunk)).await;
        (result, seen)
    }

    #[tokio::test]
    async fn stream_within_limit_is_read_completely() {
        let (result, seen) = read_of(&[7; 1000], 1000).await;
        assert!(result.is_ok(), "{result:?}");
        assert_eq!(seen, [7; 1000]);
    }

    #[tokio::test]
    async fn stream_over_limit_is_error() {
        let (result, seen) = read_of(&[7; 1001], 1000).await;
        assert_matches!(
            result,
            Err(SandboxError::Limit(LimitReached::Output(1000))),
            "{result:?}, {} bytes seen",
            seen.len()
        );
    }
}
