//! `HostGuestService`: translates between the API and the protocol of the agents in this host's guests.

use std::pin::Pin;
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::host_guest_service_server::{HostGuestService, HostGuestServiceServer};
use blixard_api::v1::{
    GuestEof, GuestInput, GuestJournalEntry, GuestJournalRequest, GuestOutput, JournalQuery, TerminalSize,
};
use blixard_convert::vm_id;
use blixard_guest::stream::{self, Receiver, Sender};
use blixard_guest::wire::{self, Control, Frame};
use blixard_model::VmId;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::{Guests, SESSIONS_MAX, console, guest_text, query};

/// How long a session waits for an agent that is starting or reconnecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Creates the gRPC service for access to this host's guests.
pub fn service(guests: Guests) -> HostGuestServiceServer<GuestApi> {
    HostGuestServiceServer::new(GuestApi(guests))
}

pub struct GuestApi(Guests);

#[tonic::async_trait]
impl HostGuestService for GuestApi {
    type SessionStream = Answers<GuestOutput>;
    type JournalStream = Answers<GuestJournalEntry>;
    type QueryJournalStream = Answers<GuestJournalEntry>;

    async fn session(
        &self,
        request: Request<Streaming<GuestInput>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut input = request.into_inner();
        let Some(GuestInput { input: Some(Input::Open(open)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must be `open`"));
        };
        let vm = vm_id(&open.vm)?;
        if let Some(Operation::Console(_)) = open.operation {
            return Ok(Response::new(until_exit(console::attach(&self.0, vm, input).await?)));
        }
        let (sender, receiver, permit) = self.open(&vm, request_for(open.operation, open.sparse)?).await?;
        // Polling the output also forwards the input. The output alone decides when the session ends.
        let forward = forward_input(input, sender, permit).into_stream().filter_map(|()| async { None });
        Ok(Response::new(until_exit(futures_util::stream::select(output(vm, receiver), forward))))
    }

    async fn journal(
        &self,
        request: Request<GuestJournalRequest>,
    ) -> Result<Response<Self::JournalStream>, Status> {
        self.query_journal(request.map(JournalQuery::from)).await
    }

    async fn query_journal(
        &self,
        request: Request<JournalQuery>,
    ) -> Result<Response<Self::QueryJournalStream>, Status> {
        Ok(Response::new(Box::pin(query::entries(&self.0.journals, request.into_inner()).await?)))
    }
}

impl GuestApi {
    async fn open(
        &self,
        vm: &VmId,
        request: wire::Request,
    ) -> Result<(Sender, Receiver, OwnedSemaphorePermit), Status> {
        let silent = || {
            let hint = format!("wait until the guest has booted; `blixard vm logs {vm}` shows its console");
            with_hint(Status::failed_precondition(format!("the guest agent of {vm} does not respond")), &hint)
        };
        let mut handle = self.0.handle(vm).ok_or_else(silent)?;
        let permit = handle.sessions.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!("{vm} already has {SESSIONS_MAX} sessions; end some of them"))
        })?;
        let opened =
            timeout(CONNECT_TIMEOUT, async { Some(stream::open(handle.connected().await?, request).await) });
        let (sender, receiver) =
            opened.await.ok().flatten().ok_or_else(silent)?.map_err(|error| lost(vm, &error))?;
        Ok((sender, receiver, permit))
    }
}

/// Ends and drops a session's output after its first error or `exit`.
fn until_exit(
    answers: impl Stream<Item = Result<GuestOutput, Status>> + Send + 'static,
) -> Answers<GuestOutput> {
    let answers: Answers<GuestOutput> = Box::pin(answers);
    Box::pin(futures_util::stream::unfold(Some(answers), |answers| async {
        let mut answers = answers?;
        let answer = answers.next().await?;
        let is_last = matches!(answer, Err(_) | Ok(GuestOutput { output: Some(Output::Exit(_)) }));
        Some((answer, (!is_last).then_some(answers)))
    }))
}

fn lost(vm: &VmId, error: &std::io::Error) -> Status {
    let reason = guest_text(&error.to_string());
    Status::aborted(format!("lost the connection to the guest agent of {vm}: {reason}"))
}

fn request_for(operation: Option<Operation>, sparse: bool) -> Result<wire::Request, Status> {
    Ok(match operation.ok_or_else(|| Status::invalid_argument("the operation is missing or unknown"))? {
        Operation::Exec(exec) => {
            let terminal =
                exec.terminal.map(|terminal| wire::Terminal { term: exec.term, size: size(terminal) });
            wire::Request::Exec { argv: exec.argv, terminal }
        }
        Operation::Dial(port) => wire::Request::Dial {
            port: port.try_into().map_err(|_| Status::invalid_argument("the port is above 65535"))?,
        },
        Operation::Download(path) => wire::Request::Download { path, sparse },
        Operation::Upload(upload) => wire::Request::Upload { path: upload.path, name: upload.name },
        Operation::Console(_) => return Err(Status::internal("the console does not use the agent")),
    })
}

fn size(size: TerminalSize) -> wire::TerminalSize {
    let clamp = |number: u32| number.try_into().unwrap_or(u16::MAX);
    wire::TerminalSize { rows: clamp(size.rows), columns: clamp(size.columns) }
}

/// Never finishes, so that the session counts against the limit until its output is dropped.
async fn forward_input(mut input: Streaming<GuestInput>, mut sender: Sender, _permit: OwnedSemaphorePermit) {
    while let Ok(Some(GuestInput { input: message })) = input.message().await {
        let frame = match message {
            Some(Input::Data(bytes)) => Frame::Data(bytes),
            Some(Input::Eof(_)) => Control::Eof.into(),
            Some(Input::Resize(terminal)) => Control::Resize(size(terminal)).into(),
            Some(Input::Open(_)) | None => continue,
        };
        // The operation has ended, and its output reports why.
        if sender.send(frame).await.is_err() {
            break;
        }
    }
    std::future::pending::<()>().await;
}

fn output(vm: VmId, receiver: Receiver) -> impl Stream<Item = Result<GuestOutput, Status>> {
    futures_util::stream::unfold((vm, receiver), |(vm, mut receiver)| async {
        let output = match receiver.receive().await {
            Ok(Frame::Data(bytes)) => Ok(Output::Data(bytes)),
            Ok(Frame::Stderr(bytes)) => Ok(Output::Stderr(bytes)),
            Ok(Frame::Control(Control::Eof)) => Ok(Output::Eof(GuestEof {})),
            Ok(Frame::Control(Control::Exit(code))) => Ok(Output::Exit(code.into())),
            Ok(Frame::Control(Control::Error(text))) => {
                Err(Status::aborted(format!("{vm}: {}", guest_text(&text))))
            }
            Ok(Frame::Control(_)) => Err(lost(&vm, &std::io::Error::other("received an unexpected message"))),
            Err(error) => Err(lost(&vm, &error)),
        };
        Some((output.map(|output| GuestOutput { output: Some(output) }), (vm, receiver)))
    })
}
