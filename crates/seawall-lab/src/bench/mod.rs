//! Ours against an opponent: one run, the same load, in turns.
//!
//! ```text
//! links.rs, balancer.rs   start both sides and say what a right answer is
//! contest.rs              asks both for it, then plays the rounds: ours, theirs, ours, theirs …
//! wrk.rs, cpu.rs          what a round yields: answers, and the CPU time they took
//! judge.rs, bars.rs       whether that is good enough, or says anything at all
//! report.rs               what is printed
//! ```
//!
//! Six of them are of another kind, with rounds and a report of their own: [`Bench::Policy`] (`policy/`) measures
//! functions and not servers, [`Bench::Chat`] (`chat/`) what one message costs that a thousand hear, [`Bench::Graph`]
//! (`graph/`) rows and mixes against several opponents, [`Bench::Feed`] (`feed/`) home feeds, [`Bench::Registry`]
//! (`registry/`) clusters, [`Bench::Store`] (`store/`) what everything is kept with. Bars and verdicts are the same.
//!
//! # Is the bench itself right?
//!
//! Two plants answer that without believing anybody. [`Plant::Itself`] puts a second copy of the
//! opponent in our place: the ratio must come out as 1. [`Plant::SlowServer`] puts one more hop
//! before our side, whose work is then ours: with both, a bench that is green alone turns red.

mod balancer;
pub mod bars;
mod chat;
pub mod contest;
pub mod cpu;
mod feed;
mod graph;
pub mod judge;
mod links;
mod outcome;
mod policy;
mod postgres;
mod registry;
mod report;
pub mod store;
mod wire;
pub mod wrk;

use std::path::PathBuf;
use std::sync::mpsc::{Sender, channel};

use bars::Bars;
use judge::Verdict;

use crate::LabError;
use seawall_testkit::servers::program::{Cores, tie_this_thread};

/// A bench.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Bench {
    /// Redirects of random codes, against an nginx `map`.
    Links,
    /// Keep-alive proxying, against nginx.
    Balancer,
    /// The mechanisms on each request's path, against one `fetch_add` and against other crates.
    Policy,
    /// Fan-out to logged-in sessions, against nats-server and nchan.
    Chat,
    /// Objects and associations, against Redis, PostgreSQL and the one before the other.
    Graph,
    /// Home feeds and fan-out, against PostgreSQL.
    Feed,
    /// Keys that three nodes agree on, against etcd.
    Registry,
    /// Durable rows, against pgbench; a shard that moves while it is written.
    Store,
}

impl Bench {
    /// Each of them.
    pub const ALL: &[Bench] = &[
        Bench::Links,
        Bench::Balancer,
        Bench::Policy,
        Bench::Chat,
        Bench::Graph,
        Bench::Feed,
        Bench::Registry,
        Bench::Store,
    ];
}

/// Something done to our side on purpose, to see that the bench notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Plant {
    /// A second copy of the opponent in our place: any ratio but 1 is the bench's own mistake.
    Itself,
    /// One more hop (an nginx proxy) before our side, whose CPU time counts as ours. No proxy of ours speaks RESP:
    /// the graph's requests are sent twice and counted once, and so are the feed's and the registry's.
    SlowServer,
    /// A lock before our breaker.
    SlowBreaker,
}

/// How a bench is run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The built binary.
    pub seawall: PathBuf,
    /// Rounds of each side.
    pub rounds: u32,
    /// Seconds of a round.
    pub seconds: u32,
    /// Whether this is a run for figures: a full set-up, a warm-up, and a verdict. Otherwise only a
    /// look at whether the bench works.
    pub full: bool,
    /// Whether what is set up may be smaller: figures to work with, not to publish.
    pub quick: bool,
    /// What to do to our side.
    pub plants: Vec<Plant>,
}

impl Options {
    fn plants(&self, plant: Plant) -> bool {
        self.plants.contains(&plant)
    }
}

/// Runs one bench; `say` is given every line of the report as soon as it is known, the summary last.
///
/// # Errors
/// When there is nothing to report: a program is missing, a server does not start or answers
/// wrongly, requests fail.
pub async fn run(bench: Bench, options: &Options, say: &mut dyn FnMut(&str)) -> Result<Verdict, LabError> {
    let bars = Bars::read()?;
    let cores = Cores::apart();
    let (mut contest, bar) = match bench {
        Bench::Links => (links::prepare(options, cores).await?, &bars.links),
        Bench::Balancer => (balancer::prepare(options, cores).await?, &bars.balancer),
        Bench::Policy => return policy::run(&bars.policy, options, cores, say),
        Bench::Chat => return chat::run(&bars.chat, options, cores, say).await,
        Bench::Graph => return graph::run(&bars.graph, options, cores, say),
        Bench::Feed => return feed::run(&bars.feed, options, cores, say),
        Bench::Registry => return registry::run(&bars.registry, options, cores, say),
        Bench::Store => return store::run(&bars.store, options, cores, say),
    };
    if options.plants(Plant::SlowServer) {
        contest.ours.behind_a_hop(cores).await?;
    }
    report::head(&contest, options, cores, say);
    contest.agree().await?;
    let rounds = contest.play(options).await?;
    let pairs: Vec<_> = rounds
        .iter()
        .map(|(ours, theirs)| judge::Pair { ours: ours.cost(), theirs: theirs.cost() })
        .collect();
    let judgement = judge::judge(bar, &pairs, options.full);
    report::sides(&contest, &rounds, say)?;
    report::verdict(&contest, bar, &judgement, say);
    Ok(judgement.verdict)
}

/// Plays on a thread of its own, tied to the load's core, with all clients on it; says its lines as they come.
fn on_the_loads_core<P: Future<Output = Result<Verdict, LabError>>>(
    cores: Cores,
    say: &mut dyn FnMut(&str),
    play: impl FnOnce(Sender<String>) -> P + Send,
) -> Result<Verdict, LabError> {
    std::thread::scope(|scope| {
        let (lines, said) = channel();
        let playing = scope.spawn(move || {
            tie_this_thread(cores.load);
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().map_err(LabError::io("start a runtime"))?;
            runtime.block_on(play(lines))
        });
        said.iter().for_each(|line: String| say(&line));
        playing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
