//! Wires up the components of a chat process: storage, the owner client, search and the gateway.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use seawall_cluster::Discovery;
use seawall_cluster::ownership::Ownership;
use seawall_media::{Media, Setup};
use seawall_net::host::{Fault, Host};
use seawall_store::limits::IDLE_CONNECTIONS_KEPT;
use seawall_store::{Files, Position};

use crate::config::Config;
use crate::degradation::Degradation;
use crate::gateway::{Hub, HubParts, Replica, ShedContext};
use crate::metrics::Metrics;
use crate::owner::limits::Limits;
use crate::owner::{self, Client};
use crate::push::Push;
use crate::search::Search;
use crate::storage::Storage;

/// The components shared by all requests.
pub(crate) struct Service {
    pub(crate) storage: Arc<Storage>,
    pub(crate) owner: Client,
    pub(crate) hub: Arc<Hub>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) search: Search,
    pub(crate) media: Arc<Media>,
    pub(crate) push: Arc<Push>,
    pub(crate) degradation: Degradation,
    /// Withholds registrations while the other instances use a different store.
    pub(crate) discovery: Discovery,
}

impl Service {
    /// Opens the store, joins the other processes, and starts the gateway at each shard's current position.
    pub(crate) async fn open(
        config: &Config,
        host: &Host,
        files: Files,
        discovery: Discovery,
        listen_addr: SocketAddr,
        shedding: ShedContext,
    ) -> Result<Service, Fault> {
        // Other processes read the times that this one stores and signs.
        let ownership = Ownership::new(host)?;
        let host = &Host { clock: ownership.clock(), ..host.clone() };

        let data_dir = files.data_dir().to_owned();
        let storage = Storage::start(files.clone(), config, host).await?;
        storage.set_files_origin(config.files_origin(listen_addr, host.node()));
        let joining = owner::join(
            ownership.clone(),
            storage.clone(),
            Limits::default(),
            host,
            listen_addr,
            config.follower_only,
        );
        let reads = stream::iter(0..storage.shards()).map(|shard| storage.position(shard));
        let positions = reads.buffered(IDLE_CONNECTIONS_KEPT).try_collect::<Vec<Position>>();
        // In sequence, because the owner's join takes longer still, and more at once would need new connections.
        let other_reads = async {
            // The key is loaded now, so that history does not depend on its shard later. After an error, its first use loads it.
            drop(storage.existing_signer().await);
            // After a new history, every RESUME needs them.
            drop(storage.forks().await);
            discovery.join(crate::config::NAME, listen_addr, &storage.shards).await
        };
        let (owner, positions, discovery) = tokio::join!(joining, positions, other_reads);
        let owner = owner?;
        let positions = positions.map_err(|e| {
            Fault::because("cannot read the chat database; check whether its file is locked", e)
                .and_transient()
        })?;
        let discovery = discovery?;

        let members =
            Box::new(move || ownership.view().members().iter().filter_map(|member| member.addr(0)).collect());
        let client = owner.clone();
        let is_leader = Box::new(move || client.is_owner());
        let setup =
            Setup { system: crate::config::NAME, files: &files, shards: &storage.shards, members, is_leader };
        let media = Media::new(&config.files, setup, host)?;
        let degradation = shedding.degradation.clone();
        let search = Search::start(storage.clone(), owner.clone(), &data_dir, host);
        host.tasks.critical("chat-lookup-repair", owner::repair_lookups(owner.clone(), data_dir.clone()));
        let parts = HubParts {
            config: config.clone(),
            url: config.gateway_url_on(listen_addr, host.node()),
            data_dir,
            storage: storage.clone(),
            owner: owner.clone(),
            positions: positions.into(),
            metrics: Metrics::new(&host.metrics),
            shed_context: shedding,
        };
        let hub = Hub::start(parts, host)?;
        let push_config = config.push.with_contact(&config.gateway_url);
        let push =
            Push::start(&push_config, &storage, owner.ownership(), &hub, &degradation, &media, host).await?;
        let replica = hub.replica.clone();
        Ok(Service { media, push, storage, owner, replica, search, degradation, hub, discovery })
    }
}
