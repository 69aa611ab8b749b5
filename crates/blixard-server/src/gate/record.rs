//! The audit entry of a call in progress.

use std::net::IpAddr;
use std::sync::Arc;

use blixard_core::access::methods::Method;
use blixard_core::access::state::UserName;
use blixard_core::model::Principal;
use blixard_model::Sha256Hash;
use parking_lot::Mutex;

use super::token_id;
use crate::Server;
use crate::audit::{AuditEntry, AuditResult};

/// Maximum number of characters of a request's or an error's text in an audit entry.
const DETAIL_MAX: usize = 300;

pub(super) struct Record {
    server: Arc<Server>,
    by: Option<Principal>,
    pub(super) token: Option<Sha256Hash>,
    /// `None` once the entry is final.
    draft: Mutex<Option<Draft>>,
}

#[derive(Default)]
struct Draft {
    /// Whether the call is audited even if it is not refused.
    audited: bool,
    /// Whether the change is in the Raft log, so that it continues without the caller.
    is_committed: bool,
    /// The call's ID, from its first entry on.
    call: Option<[u8; 16]>,
    /// Replaces the principal's name.
    who: Option<String>,
    action: &'static str,
    object: String,
    detail: String,
}

impl Record {
    pub(super) fn new(
        server: Arc<Server>,
        method: &Method,
        by: Option<Principal>,
        token: Option<Sha256Hash>,
    ) -> Self {
        let draft = Draft { audited: method.audited, action: method.action, ..Draft::default() };
        Self { server, by, token, draft: Mutex::new(Some(draft)) }
    }

    fn edit(&self, change: impl FnOnce(&mut Draft)) {
        if let Some(draft) = self.draft.lock().as_mut() {
            change(draft);
        }
    }

    /// Names a caller without a valid token: by the token's user if it has only expired, or else by address.
    pub(super) fn unidentified(&self, owner: Option<UserName>, address: Option<IpAddr>) {
        let who = owner
            .map(|user| user.to_string())
            .or_else(|| address.map(|address| format!("unknown at {address}")));
        self.edit(|draft| draft.who = who);
    }

    pub(super) fn describe(&self, action: &'static str, detail: &str) {
        self.edit(|draft| (draft.action, draft.detail) = (action, first_line(detail)));
    }

    pub(super) fn name_object(&self, object: &str) {
        self.edit(|draft| object.clone_into(&mut draft.object));
    }

    /// Writes a first entry, which remains if the server dies during the call.
    pub(super) fn begin(&self, object: &str) {
        self.edit(|draft| {
            object.clone_into(&mut draft.object);
            if draft.audited {
                self.write(draft, AuditResult::Begun, "");
            }
        });
    }

    pub(super) fn only_if_refused(&self) {
        self.edit(|draft| draft.audited = draft.call.is_some());
    }

    pub(super) fn committed(&self) {
        self.edit(|draft| draft.is_committed = true);
    }

    /// Writes no further entry.
    pub(super) fn discard(&self) {
        self.draft.lock().take();
    }

    /// Writes the final entry. Only the first call has an effect.
    pub(super) fn end(&self, result: AuditResult, error: &str) {
        let draft = self.draft.lock().take();
        if let Some(mut draft) = draft.filter(|draft| draft.audited || matches!(result, AuditResult::Refused))
        {
            let only_stopped_waiting = draft.is_committed && matches!(result, AuditResult::Cancelled);
            self.write(&mut draft, if only_stopped_waiting { AuditResult::Ok } else { result }, error);
        }
    }

    fn write(&self, draft: &mut Draft, result: AuditResult, error: &str) {
        let server = &self.server;
        let name = |by| match by {
            Principal::Named { user } => user.to_string(),
            _ => server.state.read(|state| by.named(state)),
        };
        let who = draft.who.clone().or_else(|| self.by.map(name)).unwrap_or_else(|| "unknown".to_owned());
        let token = self.token.map_or_default(|hash| format!("token {}", token_id(hash)));
        let details = [first_line(error), draft.detail.clone(), token];
        server.audit.record(AuditEntry {
            call: *draft.call.get_or_insert_with(|| server.entropy.id()),
            at: server.clock.wall(),
            who,
            action: draft.action.to_owned(),
            object: draft.object.clone(),
            result,
            detail: details.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; "),
        });
    }
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().chars().take(DETAIL_MAX).collect()
}
