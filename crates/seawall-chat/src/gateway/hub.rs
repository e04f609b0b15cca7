//! Builds the gateway's parts, starts their tasks, and is their interface to the rest of the crate.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use seawall_cluster::Snapshot;
use seawall_net::exchange::Upgraded;
use seawall_net::host::{Fault, Host};
use seawall_policy::Rng;
use seawall_store::Position;
use tokio::sync::watch;

use super::adopt::Adopter;
use super::cut_off::{self, OtherGateways};
use super::drain::drain;
use super::env::Env;
use super::flush::Flusher;
use super::handler::{ConnectParams, ConnectionHandler};
use super::housekeeping::Housekeeping;
use super::identify::{IdentifyHandler, IdentifyLimiter};
use super::journal;
use super::journal_cache::JournalCache;
use super::log::Log;
use super::members::MembersHandler;
use super::needs::Needs;
use super::pacer::Pacer;
use super::presence::Presences;
use super::replica::Replica;
use super::reporter::PresenceReporter;
use super::resume::ResumeHandler;
use super::sequencer::Sequencer;
use super::session_admin::{KickMode, SessionInfo};
use super::sessions::Sessions;
use super::shedder::{EventShedder, ShedContext};
use super::view_loader::ViewLoader;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::owner::Client;
use crate::state::GuildState;
use crate::storage::{Storage, Summary};

/// A struct literal from the variables named like its fields. Those before the `;` are cloned.
macro_rules! part {
    ($name:ident: $($shared:ident),* $(; $($owned:ident),*)?) => {
        $name { $($shared: $shared.clone(),)* $($($owned),*)? }
    };
}

/// The gateway of this process.
pub struct Hub {
    /// The guilds cached in this process.
    pub replica: Arc<Replica>,
    pub(super) handler: Arc<ConnectionHandler>,
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) housekeeping: Arc<Housekeeping>,
}

/// The gateway's dependencies.
pub struct HubParts {
    pub config: Config,
    /// The `resume_gateway_url` sent to clients.
    pub url: String,
    pub data_dir: PathBuf,
    pub storage: Arc<Storage>,
    /// The client of the owner process, which executes commands and publishes events.
    pub owner: Client,
    /// The change stream position to start from, per shard.
    pub positions: Box<[Position]>,
    pub metrics: Metrics,
    pub shed_context: ShedContext,
}

impl Hub {
    /// Creates a gateway with a new journal and no sessions, and spawns its tasks.
    ///
    /// # Errors
    /// The journal cannot be created. The error names the path.
    pub fn start(parts: HubParts, host: &Host) -> Result<Arc<Hub>, Fault> {
        let (owner, positions) = (parts.owner.clone(), parts.positions.to_vec());
        let hub = Hub::new(parts, host)?;
        let Housekeeping { env, log, reporter, limiter, .. } = &*hub.housekeeping;
        let needs = hub.sequencer.needs.clone();
        let is_needed = Box::new(move |change: Summary<'_>| needs.include(&needs.log.lock(), change));
        let feed =
            owner.subscribe_to(hub.replica.interest.clone(), is_needed, env.gateway.clone(), positions);
        host.tasks.critical("chat-sequencer", hub.sequencer.clone().run(feed));
        host.tasks.critical("chat-gateway-presences", reporter.clone().run(Rng::new(host.seed)));
        host.tasks.critical("chat-journal", super::committer::run(env.clone(), log.clone()));
        host.tasks.critical("chat-sessions", hub.housekeeping.clone().run());
        host.tasks.critical("chat-drain", drain(env.clone(), log.clone(), limiter.clone()));
        Ok(Arc::new(hub))
    }

    /// Builds the parts, each after those that it uses.
    pub(super) fn new(parts: HubParts, host: &Host) -> Result<Hub, Fault> {
        let HubParts { config, url, data_dir, storage, owner, positions, metrics, shed_context } = parts;
        let degradation = shed_context.degradation.clone();
        let shedder = Arc::new(EventShedder::new(shed_context, metrics.clone()));
        let replica = Arc::new(Replica::new(storage.clone(), &positions));
        let env = Arc::new(Env {
            config,
            gateway: format!("{:08x}", u32::from_be_bytes(seawall_net::random::bytes()?)),
            journal_root: data_dir.join(crate::config::NAME),
            boot_id: journal::boot_id().map_err(|e| Fault::because("cannot read the boot id", e))?,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            storage,
            metrics,
        });
        let log = Log::create(env.clone(), degradation.clone(), positions, host.plants.has("no-journal"));
        let log = Arc::new(log.map_err(|e| Fault::because("cannot create the gateway journal", e))?);
        let presences = Arc::new(Presences::default());
        let limiter = Arc::new(IdentifyLimiter::default());
        let journal_cache = Arc::new(JournalCache::default());
        let reporter = Arc::new(PresenceReporter::new(env.clone(), owner));
        let flusher = Arc::new(part!(Flusher: env, log, degradation));
        let sessions = Arc::new(part!(Sessions: env, log, reporter));
        let views = Arc::new(part!(ViewLoader: env, log, replica));
        let adopter = Arc::new(part!(Adopter: env, log, sessions, views, reporter, journal_cache));
        let resume = part!(ResumeHandler: env, log, sessions, adopter);
        let identify = part!(IdentifyHandler: env, log, sessions, views, replica, presences, reporter, limiter, adopter; url);
        let members = part!(MembersHandler: env, log, replica, presences);
        let pacer = Pacer::new(env.clone(), log.clone());
        let handler = Arc::new(
            part!(ConnectionHandler: env, log, flusher, sessions, reporter; identify, resume, members, pacer),
        );
        let needs = Arc::new(part!(Needs: env, log, replica));
        let sequencer = Arc::new(
            part!(Sequencer: env, log, flusher, sessions, replica, presences, reporter, shedder; needs),
        );
        let housekeeping = Arc::new(part!(
            Housekeeping: env, log, flusher, sessions, views, presences, reporter, shedder, limiter, journal_cache
        ));
        Ok(Hub { replica, handler, sequencer, housekeeping })
    }

    /// Starts the task that sends clients to the other `instances` while this one, at `own`, is cut off.
    pub(crate) fn watch_for_cut_off(
        &self,
        owner: Client,
        instances: watch::Receiver<Snapshot>,
        own: SocketAddr,
        host: &Host,
    ) {
        let (log, mut others) = (self.housekeeping.log.clone(), OtherGateways::new(instances, own, host));
        others.has_regions = owner.has_regions();
        let is_ready = move || owner.condition().is_none();
        host.tasks.critical("chat-cut-off", cut_off::run(host.tasks.clone(), log, others, is_ready));
    }

    /// Serves one connection, which may outlive the returned future.
    pub fn serve(&self, upgraded: Upgraded, params: ConnectParams) -> impl Future<Output = ()> + use<> {
        self.handler.clone().serve(upgraded, params)
    }

    /// Lists all sessions, for the admin API.
    #[must_use]
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.handler.sessions.list()
    }

    /// Ends a session or only its connection. Returns false if there is no such session or connection.
    pub async fn kick(&self, session: &str, mode: KickMode) -> bool {
        self.handler.sessions.kick(session, mode).await
    }

    /// Makes `chat.identify_max` hold across processes.
    pub(crate) fn share_identify_limit(&self, limits: Arc<crate::api::ClusterLimits>) {
        self.housekeeping.limiter.cluster.get_or_init(|| limits);
    }

    /// The number of a guild's members that are not offline.
    pub(crate) fn online_count(&self, guild: &GuildState) -> usize {
        self.sequencer.presences.online_count(guild)
    }
}
