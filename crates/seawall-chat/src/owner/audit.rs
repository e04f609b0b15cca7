//! Adds audit log entries to a plan, so that an action and its record commit together.

use super::decide::PlanResult;
use super::decide::audit::{self, Before};
use super::guild_actor::{ActorState, GuildActor};
use crate::audit::is_audited;
use crate::bots::BotRequest;
use crate::command::{Command, CommandRequest};
use crate::error::ApiError;

impl GuildActor {
    /// Like [`GuildActor::plan`], with the entries.
    pub(super) async fn plan_with_audit(&self, request: &CommandRequest) -> PlanResult {
        let mut plan = self.plan(request).await?;

        if let ActorState::Guild(state) = &self.state
            && is_audited(&request.command)
            && !plan.rows.is_empty()
        {
            let before = Box::pin(self.read_before(&request.command)).await?;
            self.decide(request.requester, |cx| audit::record(state, cx, request, &before, &mut plan));
        }
        Ok(plan)
    }

    async fn read_before(&self, command: &Command) -> Result<Before, ApiError> {
        let storage = &self.term.storage;
        let location = self.target.location;

        let mut before = Before::default();
        match command {
            Command::SetRetention { subject, .. } => {
                before.retention_days = storage.retention(*subject).await?.map(|policy| policy.days);
            }
            Command::DeleteInvite { code } => before.invite = storage.invite(code).await?,
            Command::DeleteMessage { channel, message } | Command::Pin { channel, message, .. } => {
                let found = storage.authors(location, *channel, &[*message]).await?;
                before.author = found.first().map(|(_, author)| *author);
            }
            Command::Bot { request, .. } => {
                if let BotRequest::UpdateWebhook { webhook, .. } | BotRequest::DeleteWebhook { webhook } =
                    &**request
                {
                    before.webhook = storage.webhook(location, *webhook).await?;
                }
            }
            _ => {}
        }
        Ok(before)
    }
}
