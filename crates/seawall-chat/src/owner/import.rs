//! Plans the steps of an import in a guild or DM.

use std::collections::BTreeSet;

use super::decide::import::{self, History};
use super::decide::{Plan, PlanResult, RowChange, roles, users};
use super::guild_actor::{ActorState, GuildActor};
use crate::error::ApiError;
use crate::id::Id;
use crate::import::{Created, Prepared, Step};
use crate::state::GuildState;
use crate::storage::Page;
use crate::storage::import::{IdKind, ImportRow};

impl GuildActor {
    pub(super) async fn plan_import(&self, requester: Option<Id>, step: Step) -> PlanResult {
        users::require_operator(requester)?;
        match (step, &self.state) {
            (Step::Messages { channel, messages }, _) => self.plan_imported_messages(channel, messages).await,
            (Step::Role { key, fields, .. }, ActorState::Guild(state)) => {
                self.once(key, self.decide(None, |cx| roles::create(state, cx, fields))).await
            }
            (Step::Channel { key, fields, .. }, ActorState::Guild(state)) => {
                self.once(key, self.decide(None, |cx| import::channel(state, cx, fields))).await
            }
            (Step::Member { user, nick, roles, .. }, ActorState::Guild(state)) => {
                self.plan_imported_member(state, user, nick, roles).await
            }
            (Step::Finish { channel }, ActorState::Guild(state)) => {
                let newest =
                    self.term.storage.messages(self.target.location, channel, Page::Newest, 1, Id(0)).await?;
                import::finish(state, channel, newest.first().map(|message| message.id))
            }
            _ => Err(ApiError::WrongChannelType),
        }
    }

    /// Adds the record of `key` to a plan that creates something, or drops the plan if the key has a record.
    async fn once(&self, key: String, plan: PlanResult) -> PlanResult {
        let scope = self.target.subject_id;
        if let Some(id) = self.term.storage.imported(scope, &key).await? {
            return Ok(Plan::no_op(&Created { id }));
        }

        let mut plan = plan?;
        let Created { id } = serde_json::from_str(plan.reply.get()).map_err(|_| ApiError::Internal)?;
        plan.rows.push(RowChange::Import(ImportRow::Key { scope, key, id }));
        Ok(plan)
    }

    async fn plan_imported_member(
        &self,
        state: &GuildState,
        user: Id,
        nick: Option<String>,
        roles: Vec<Id>,
    ) -> PlanResult {
        let joiner = self.joiner(user).await?;
        let plan = if self.term.storage.is_banned(state.guild.id, user).await? {
            Err(ApiError::Banned)
        } else {
            self.decide(None, |cx| import::member(state, cx, joiner, nick, roles))
        };
        self.once(format!("member {user}"), plan).await
    }

    async fn plan_imported_messages(&self, channel: Id, messages: Vec<Prepared>) -> PlanResult {
        let storage = &self.term.storage;
        let location = self.target.location;
        let ids: BTreeSet<Id> = messages.iter().map(|it| it.message.id).collect();
        let threads: BTreeSet<Id> = messages.iter().filter_map(|it| Some(it.thread.as_ref()?.id)).collect();
        let mut history = History {
            messages: storage.imported_ids(location, channel, IdKind::Message, ids).await?,
            threads: storage.imported_ids(location, channel, IdKind::Thread, threads).await?,
            ..History::default()
        };

        let mut with_pins = BTreeSet::new();
        for pinned in messages.iter().filter(|it| it.message.pinned) {
            with_pins.insert(channel);
            with_pins.extend(pinned.thread.as_ref().map(|thread| thread.id));
        }
        for id in with_pins {
            let pins = storage.pin_times(location, id).await?;
            history.pins.insert(id, pins.iter().map(|(_, at)| at.0).collect());
        }

        let guild = match &self.state {
            ActorState::Guild(state) => Some(&**state),
            ActorState::Direct(_) => None,
        };
        import::messages(guild, &self.term.limits, channel, history, messages)
    }
}
