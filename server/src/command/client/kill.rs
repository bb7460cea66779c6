//! CLIENT KILL.

use std::sync::Arc;

use super::list::ClientType;
use crate::base::error::CommandError;
use crate::command::call::{Call, Flow};
use crate::redis::clients::Client;
use crate::redis::clients::id::ClientId;

/// Selects the connections that match every filter.
#[derive(Default)]
struct Filters {
    id: Option<ClientId>,
    class: Option<ClientType>,
    address: Option<String>,
    local_address: Option<String>,
    user: Option<String>,
    skips_caller: bool,
}

pub(super) fn kill(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let by_address_alone = call.args.len() == 3;
    let filters = if by_address_alone {
        Filters { address: Some(call.text(2)), ..Filters::default() }
    } else {
        Filters::parse(call)?
    };
    let caller = call.session.client.id;
    let selected: Vec<Arc<Client>> =
        call.node.clients.all().into_iter().filter(|client| filters.select(client, caller)).collect();
    let kills_itself = selected.iter().any(|client| client.id == caller);
    for client in selected.iter().filter(|client| client.id != caller) {
        call.node.clients.kill(client);
    }
    match (by_address_alone, selected.len()) {
        (false, killed) => call.reply.integer(killed as i64),
        (true, 0) => return Err(CommandError::NoSuchClient),
        (true, _) => call.reply.ok(),
    }
    // The caller gets its reply before its own connection closes.
    Ok(if kills_itself { Flow::Close } else { Flow::Continue })
}

impl Filters {
    fn parse(call: &Call<'_>) -> Result<Filters, CommandError> {
        let mut filters = Filters { skips_caller: true, ..Filters::default() };
        for at in (2..call.args.len()).step_by(2) {
            if at + 1 == call.args.len() {
                return Err(CommandError::Syntax);
            }
            filters.add(call, at)?;
        }
        Ok(filters)
    }

    /// Adds the filter at argument `at`, whose value is the next argument.
    fn add(&mut self, call: &Call<'_>, at: usize) -> Result<(), CommandError> {
        if call.is(at, "id") {
            self.id = Some(parse_id(call, at + 1)?);
        } else if call.is(at, "type") {
            self.class = Some(ClientType::parse(call, at + 1)?);
        } else if call.is(at, "addr") {
            self.address = Some(call.text(at + 1));
        } else if call.is(at, "laddr") {
            self.local_address = Some(call.text(at + 1));
        } else if call.is(at, "user") {
            self.user = Some(known_user(call, at + 1)?);
        } else if call.is(at, "skipme") && (call.is(at + 1, "yes") || call.is(at + 1, "no")) {
            self.skips_caller = call.is(at + 1, "yes");
        } else {
            return Err(CommandError::Syntax);
        }
        Ok(())
    }

    fn select(&self, client: &Client, caller: ClientId) -> bool {
        self.id.is_none_or(|id| id == client.id)
            && self.class.is_none_or(|class| class == ClientType::of(client))
            && self.address.as_ref().is_none_or(|address| *address == client.peer.to_string())
            && self.local_address.as_ref().is_none_or(|address| *address == client.local.to_string())
            && self.user.as_ref().is_none_or(|user| *user == client.labels.lock().user)
            && !(self.skips_caller && client.id == caller)
    }
}

fn parse_id(call: &Call<'_>, at: usize) -> Result<ClientId, CommandError> {
    call.integer(at)
        .ok()
        .and_then(|id| ClientId::try_from(id).ok())
        .filter(|&id| id > 0)
        .ok_or(CommandError::text("ERR client-id should be greater than 0"))
}

fn known_user(call: &Call<'_>, at: usize) -> Result<String, CommandError> {
    let name = call.node.users.account(call.arg(at)).map(|account| account.name.clone());
    name.ok_or_else(|| CommandError::from(format!("ERR No such user '{}'", call.text(at))))
}
