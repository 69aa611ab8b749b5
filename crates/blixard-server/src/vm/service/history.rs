//! Merges the console lines of a VM's earlier hosts with those of its current host.
//!
//! A followed stream does not mark the end of its existing lines. The current host is therefore read twice: once for
//! the merge, which ends with the last line of the earlier hosts, and once for all lines after that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use blixard_api::v1::{LogLine, LogLineKind, LogsRequest};
use blixard_core::model::{ClusterState, EventKind, Presence, Role};
use blixard_model::{GenerationNumber, NodeId, VmId};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::follow::send;
use super::{LINES_QUEUED, ResponseStream, VmApi, answers};

/// How long a VM's earlier host may take to send its first console line, and each further line.
const EARLIER_HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory limit for the console lines that are buffered to apply `tail` across hosts.
const TAIL_BYTES_MAX: usize = 32 << 20;

/// Why a host is queried for a VM's earlier console lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Candidate {
    /// The VM was placed on this host. Failing to read its console there causes a warning.
    Known,
    /// The VM may have run on this host, but the events that would show it have expired. Failing to read its console
    /// there is ignored.
    Possible,
}

/// The hosts other than `current` that may have console lines of the VM.
fn candidates(state: &ClusterState, id: &VmId, current: NodeId) -> BTreeMap<NodeId, Candidate> {
    let recorded = state.vms.get(id).into_iter().flat_map(|vm| [vm.came_from, vm.moves_from]).flatten();
    let mut hosts: BTreeMap<_, _> = recorded.map(|node| (node, Candidate::Known)).collect();
    let mut has_all_events = false;
    for event in state.events.iter().rev() {
        match &event.kind {
            EventKind::Placed { vm, node, .. } if vm == id => {
                hosts.insert(*node, Candidate::Known);
            }
            EventKind::GenerationAdded { vm, generation: GenerationNumber(1) } if vm == id => {
                has_all_events = true;
                break;
            }
            _ => {}
        }
    }
    for (&host, node) in &state.nodes {
        if !has_all_events && node.roles.contains(&Role::Host) && node.presence == Presence::Present {
            hosts.entry(host).or_insert(Candidate::Possible);
        }
    }
    hosts.retain(|host, _| *host != current && state.nodes.contains_key(host));
    hosts
}

/// The console lines that remain to be read from a host that the VM ran on earlier.
struct EarlierConsole {
    next: LogLine,
    rest: ResponseStream<LogLine>,
}

/// Merges a VM's console lines from its earlier hosts with the existing lines of its current host, by time.
struct Merge {
    earlier: Vec<EarlierConsole>,
    /// The console lines that the VM's current host has already logged.
    current: ResponseStream<LogLine>,
    tail: Option<Tail>,
}

/// The newest console lines merged from a VM's hosts, buffered to apply the request's `tail`.
#[derive(Default)]
struct Tail {
    limit: usize,
    lines: VecDeque<LogLine>,
    bytes: usize,
    /// Whether a console line was dropped to stay within `TAIL_BYTES_MAX`.
    truncated: bool,
}

impl Tail {
    fn size(line: &LogLine) -> usize {
        size_of::<LogLine>() + line.text.len() + line.run_id.len() + line.node.len()
    }

    fn push(&mut self, line: LogLine) {
        self.bytes += Self::size(&line);
        self.lines.push_back(line);
        self.trim();
    }

    /// Leaves room within the requested number of console lines for a newer line that is not buffered.
    fn reserve(&mut self) {
        self.limit = self.limit.saturating_sub(1);
        self.trim();
    }

    fn trim(&mut self) {
        while self.lines.len() > self.limit || self.bytes > TAIL_BYTES_MAX {
            self.truncated = self.lines.len() <= self.limit;
            self.bytes -= self.lines.pop_front().as_ref().map_or(0, Self::size);
        }
    }
}

/// Where reading the console of the VM's current host resumes, after the lines of earlier hosts were merged.
#[derive(Debug, PartialEq, Eq)]
enum Resume {
    /// No merged console line was sent, so the caller's request applies unchanged.
    AsRequested,
    /// Reading the current host's console resumes at this time, in milliseconds since the Unix epoch.
    At(u64),
}

impl Merge {
    /// Sends the merged console lines, up to the last line of the VM's earlier hosts.
    async fn run(mut self, outgoing: &mpsc::Sender<LogLine>) -> Result<Resume, Status> {
        let mut current = self.current.try_next().await?;
        let mut resume_ms = 0;
        while let Some(source) = self.take_oldest() {
            // Console lines of the same millisecond stay together, so that reading can resume from a timestamp.
            while let Some(line) = current.take_if(|line| line.at_ms <= source.next.at_ms) {
                resume_ms = line.at_ms.saturating_add(1);
                self.emit(line, outgoing).await?;
                current = self.current.try_next().await?;
            }
            let EarlierConsole { next: line, mut rest } = source;
            let host = line.node.clone();
            self.emit(line, outgoing).await?;
            match timeout(EARLIER_HOST_TIMEOUT, rest.try_next()).await {
                Ok(Ok(next)) => self.earlier.extend(next.map(|next| EarlierConsole { next, rest })),
                Ok(Err(_)) | Err(_) => send(outgoing, unavailable(&host)).await?,
            }
        }
        let Some(mut tail) = self.tail else { return Ok(Resume::At(resume_ms)) };
        while current.is_some() && !tail.lines.is_empty() {
            tail.reserve();
            current = self.current.try_next().await?;
        }
        if tail.lines.is_empty() {
            return Ok(Resume::AsRequested);
        }
        if tail.truncated {
            let mib = TAIL_BYTES_MAX >> 20;
            let text =
                format!("the lines of earlier hosts were cut to {mib} MiB; omit `--lines` to read all");
            send(outgoing, warning(text)).await?;
        }
        for line in tail.lines {
            send(outgoing, line).await?;
        }
        Ok(Resume::At(resume_ms))
    }

    fn take_oldest(&mut self) -> Option<EarlierConsole> {
        let (index, _) = self.earlier.iter().enumerate().min_by_key(|(_, source)| source.next.at_ms)?;
        Some(self.earlier.swap_remove(index))
    }

    async fn emit(&mut self, line: LogLine, outgoing: &mpsc::Sender<LogLine>) -> Result<(), Status> {
        let Some(tail) = &mut self.tail else { return send(outgoing, line).await };
        tail.push(line);
        Ok(())
    }
}

fn warning(text: String) -> LogLine {
    LogLine { text, kind: LogLineKind::Warning.into(), ..LogLine::default() }
}

fn unavailable(host: &str) -> LogLine {
    warning(format!("cannot read the earlier console output on {host}"))
}

impl VmApi {
    /// Streams a VM's console from `host`, merged with the lines of its earlier hosts if the request asks for them.
    pub(super) async fn console_with_history(
        &self,
        host: NodeId,
        vm: &VmId,
        request: &LogsRequest,
    ) -> Result<ResponseStream<LogLine>, Status> {
        if !request.earlier_hosts || request.tail == Some(0) {
            return self.console_on(host, vm.clone(), request.clone()).await;
        }
        let existing = LogsRequest { follow: false, ..request.clone() };
        let (earlier, warnings) = self.open_earlier(host, vm, &existing).await;
        let warnings = stream::iter(warnings).map(Ok);
        if earlier.is_empty() {
            return Ok(Box::pin(warnings.chain(self.console_on(host, vm.clone(), request.clone()).await?)));
        }
        let current = self.console_on(host, vm.clone(), existing).await?;
        let limit = request.tail.map(|lines| usize::try_from(lines).unwrap_or(usize::MAX));
        let merge = Merge { earlier, current, tail: limit.map(|limit| Tail { limit, ..Tail::default() }) };
        let api = self.clone();
        let vm = vm.clone();
        let request = request.clone();
        let lines = answers(LINES_QUEUED, move |outgoing| async move {
            let resume = merge.run(&outgoing).await?;
            let mut lines = api.resume(host, vm, request, resume).await?;
            while let Some(line) = lines.try_next().await? {
                send(&outgoing, line).await?;
            }
            Ok(())
        });
        Ok(Box::pin(warnings.chain(lines)))
    }

    /// Queries all of a VM's earlier hosts at once. Returns those that have console lines, and the warnings.
    async fn open_earlier(
        &self,
        current: NodeId,
        vm: &VmId,
        request: &LogsRequest,
    ) -> (Vec<EarlierConsole>, Vec<LogLine>) {
        let hosts = self.server.state.read(|state| candidates(state, vm, current));
        let opening = hosts.keys().map(|&host| {
            timeout(self.server.peers.timeout(EARLIER_HOST_TIMEOUT), self.open(host, vm, request))
        });
        let opened = join_all(opening).await;
        let mut sources = Vec::new();
        let mut warnings = Vec::new();
        for ((host, candidate), opened) in hosts.into_iter().zip(opened) {
            if let Ok(Ok(source)) = opened {
                sources.extend(source);
            } else if candidate == Candidate::Known {
                warnings.push(unavailable(&self.server.state.read(|state| state.name_of(host))));
            }
        }
        sources.extend(self.open_other_instance(current, vm, request).await);
        (sources, warnings)
    }

    /// A VM that surges has run under two names. A host that does not respond has had its warning already.
    async fn open_other_instance(
        &self,
        current: NodeId,
        vm: &VmId,
        request: &LogsRequest,
    ) -> Vec<EarlierConsole> {
        let found = self.server.state.read(|state| {
            let other = state.spare_name(vm)?;
            let hosts = candidates(state, vm, current)
                .into_keys()
                .chain(candidates(state, &other, current).into_keys());
            Some((hosts.chain([current]).collect::<BTreeSet<_>>(), other))
        });
        let Some((hosts, other)) = found else { return Vec::new() };
        let opening = hosts.into_iter().map(|host| {
            timeout(self.server.peers.timeout(EARLIER_HOST_TIMEOUT), self.open(host, &other, request))
        });
        join_all(opening).await.into_iter().filter_map(|opened| opened.ok()?.ok()?).collect()
    }

    async fn open(
        &self,
        host: NodeId,
        vm: &VmId,
        request: &LogsRequest,
    ) -> Result<Option<EarlierConsole>, Status> {
        let mut rest = self.console_on(host, vm.clone(), request.clone()).await?;
        Ok(rest.try_next().await?.map(|next| EarlierConsole { next, rest }))
    }

    async fn resume(
        &self,
        host: NodeId,
        vm: VmId,
        request: LogsRequest,
        resume: Resume,
    ) -> Result<ResponseStream<LogLine>, Status> {
        let Resume::At(at_ms) = resume else { return self.console_on(host, vm, request).await };
        let since_ms = request.since_ms.max(Some(at_ms).filter(|&at_ms| at_ms > 0));
        self.console_on(host, vm, LogsRequest { tail: None, since_ms, ..request }).await
    }
}

#[cfg(test)]
mod tests;
