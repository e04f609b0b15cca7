use std::time::Duration;

use seawall_policy::Wall;

use super::*;
use crate::collect::{Cluster, Health, Instance, Member};
use crate::tsdb::{Labels, Tsdb};

const GATEWAYS: &str = "[[service]]\nname = 'gateways'\nsystem = 'chat'\nconnections = 5_000_000\n";
const DATABASE: &str = "[[database]]\nname = 'db'\ninstance = { reads = 5000, writes = 1000 }\n";

fn planned(text: &str) -> Plan {
    plan(&Workload::parse(text).unwrap()).unwrap()
}

/// The instances of each component, at each horizon.
fn counts(plan: &Plan) -> Vec<Vec<u64>> {
    plan.horizons
        .iter()
        .map(|horizon| horizon.components.iter().map(|sizing| sizing.instances).collect())
        .collect()
}

fn shares<const N: usize>(shares: [Option<f64>; N]) -> [String; N] {
    shares.map(|share| share.map_or("-".to_owned(), percent))
}

#[test]
fn history_nodes_hold_every_replica_with_room_for_compaction() {
    let history = "[history]\nstorage = '1TB'\ninstance.storage = '4TB'\n";
    assert_eq!(counts(&planned(history)), [[3], [3], [15]]);
    assert_eq!(
        counts(&planned(&format!("regions = 2\n{history}replication_factor = 5"))),
        [[10], [10], [50]]
    );
}

#[test]
fn five_million_connections_need_75_gateways() {
    let plan = planned(&format!("regions = 3\n{GATEWAYS}safety_factor = 1.5"));
    let now = &plan.horizons[0].components[0];
    assert_eq!((now.instances, now.bound_by.as_str()), (75, "connections"));
    assert_eq!(now.formulas[0], "connections: 5,000,000 ÷ 100,000 × 1.5 = 75");
    assert_eq!(shares([now.utilization, now.one_lost, now.region_lost]), ["66.7%", "67.6%", "100%"]);
}

#[test]
fn losing_a_region_or_an_instance_can_decide_the_count() {
    let first = |text: &str| planned(text).horizons.remove(0).components.remove(0);
    let two_regions = first(&format!("regions = 2\n{GATEWAYS}"));
    assert_eq!((two_regions.instances, two_regions.bound_by.as_str()), (100, "region loss"));
    let small = first("[[service]]\nname = 'balancer'\nrequests = 10\nspare = 2");
    assert_eq!((small.instances, small.bound_by.as_str()), (3, "spare"));
    assert_eq!(first(&format!("regions = 5\n{GATEWAYS}")).instances, 75, "72, rounded up to a multiple of 5");
}

#[test]
fn replicas_keep_their_headroom_under_growth() {
    let plan = planned(&format!("growth = [10]\n{DATABASE}reads = 1734\nwrites = 18\nsafety_factor = 3"));
    assert_eq!(counts(&plan), [[1, 2], [1, 11]]);
}

#[test]
fn four_replicas_for_17340_reads_queue_and_cannot_lose_one() {
    let running =
        |count: u32| planned(&format!("{DATABASE}reads = 17340\nreplicas = {count}")).running.remove(0);
    let four = running(4);
    assert_eq!(shares([four.utilization, four.one_lost]), ["86.7%", "115.6%"]);
    assert_eq!(four.wait_probability.map(|p| (p * 100.0).round()), Some(72.0));
    // 0.722 ÷ (20,000 − 17,340)
    assert_eq!(four.mean_wait_seconds.map(|seconds| (seconds * 1e5).round()), Some(27.0));
    assert_eq!(shares([running(5).utilization, running(5).one_lost]), ["69.4%", "86.7%"]);
    assert_eq!(shares([running(6).utilization, running(6).one_lost]), ["57.8%", "69.4%"]);
    assert_eq!((running(3).wait_probability, running(3).mean_wait_seconds), (Some(1.0), None));
}

#[test]
fn shards_get_headroom_and_its_absence_is_noted() {
    assert_eq!(
        counts(&planned(&format!("growth = [100, 1000]\n{DATABASE}writes = 18"))),
        [[1, 1], [3, 3], [26, 26]]
    );
    let full = planned(&format!("{DATABASE}writes = 18000\nsafety_factor = 1"));
    assert_eq!((counts(&full)[0][0], full.horizons[0].components[0].utilization), (18, Some(1.0)));
    assert_eq!(full.notes, ["db shards: the plan leaves no headroom; raise the safety factor"]);
}

#[test]
fn caches_in_series_let_31_percent_through() {
    let plan = planned(&format!("{DATABASE}reads = 100000\ncache_hits = [0.4, 0.3, 0.25]"));
    assert_eq!(plan.notes, ["db: 60% × 70% × 75% = 31.5% of the reads miss every cache"]);
    assert_eq!(plan.horizons[0].components[1].formulas[0], "reads: 31,500 ÷ 5,000 ÷ 70% = 9");
    assert_eq!(counts(&plan)[0], [1, 9]);
}

#[test]
fn an_eleventh_member_moves_an_eleventh_of_the_keys() {
    let plan = planned("[[service]]\nname = 'chat'\nconnections = 750000\ninstances = 10");
    assert_eq!(plan.notes, ["chat: add 1 now, for connections; that moves 9.1% of the keys"]);
}

#[test]
fn balancers_follow_one_capacity_figure() {
    // 100,000 requests/s on 5 nodes at 70 %: twice and five times the load need 10 and 25, not 8 and 15.
    let text = "growth = [2, 5]\n[[service]]\nname = 'lb'\nrequests = 100000\ninstance.requests = 28572";
    assert_eq!(counts(&planned(text)), [[5], [10], [25]]);
}

#[test]
fn cost_is_given_per_month_and_per_million_requests() {
    for (rate, price, expected) in [(1_734, 1_000, "0.44"), (170_000, 60_000, "0.27")] {
        let plan = planned(&format!(
            "mean_requests = {rate}\nprice = {price}\n[[service]]\nname = 'links'\nrequests = {rate}\ninstance.requests = 500000"
        ));
        assert_eq!(plan.horizons[0].monthly_cost, Some(2.0 * f64::from(price)));
        assert_eq!(format!("{:.2}", plan.horizons[0].cost_per_million_requests.unwrap()), expected);
    }
    assert_eq!(planned(&format!("{GATEWAYS}instance.price = 1\n{DATABASE}")).horizons[0].monthly_cost, None);
}

#[test]
fn yearly_growth_gives_horizons_and_the_time_left() {
    let plan = planned(
        "yearly_growth = 1\n[[service]]\nname = 'a'\nrequests = 350\ninstances = 20\ninstance.requests = 100",
    );
    assert_eq!(counts(&plan), [[5], [10], [40], [160]]);
    assert_eq!(plan.notes, ["a: enough for 4 × the load, which is reached in 24 months"]);
}

#[test]
fn service_cache_and_registry_are_sized_together() {
    let plan = planned(
        "[[service]]\nname = 'feed'\nrequests = 700000\ninstance = { cores = 8, cpu_micros = 205 }
        [[cache]]\nname = 'feeds'\nentries = 2e9\nentry_size = '2.8kB'\ninstance.memory = '64GB'
        [registry]\nregistrations = 20000\nrequests = 1000",
    );
    // 5.6 TB ÷ 64 GB ÷ 0.7 = 125 partitions; 200,000 registrations need two clusters of 7.
    assert_eq!((&counts(&plan)[0][..], counts(&plan)[2][2]), (&[26, 250, 5][..], 14));
}

#[test]
fn published_cost_is_the_default() {
    let feed = "[[service]]\nname = 'feed'\nrequests = 700000\n";
    let explicit = format!("{feed}instance.cpu_micros = {}", costs::FEED);
    assert_eq!(counts(&planned(feed)), counts(&planned(&explicit)));
}

#[test]
fn invalid_workloads_name_the_cause() {
    for (text, expected) in [
        ("", "the workload is empty"),
        ("[[service]]\nname = 'a'\nrequest = 1", "line 3: unknown field `request`"),
        ("[[service]]\nname = 'a'\nrequests = 1", "a: set instance.requests"),
        ("[[service]]\nname = 'a'\nsystem = 'mail'", "unknown system"),
        ("[[service]]\nname = 'chat'", "chat: give a load"),
        ("[[service]]\nname = 'chat'\nrequests = nan", "chat: requests is NaN"),
        ("[[service]]\nname = 'chat'\nrequests = 1e15", "check the units"),
        ("[[service]]\nname = 'chat'\nrequests = 1\ninstances = 0", "the running count is 0"),
        ("[[database]]\nname = 'a'\nstorage = '5'", "line 3: \"5\" is not a size"),
        ("[[database]]\nname = 'a'\ncache_hits = [40]", "cache_hits is 40; use 0 to 1"),
        ("[[database]]\nreads = 1", "a name"),
        ("regions = 0\n[registry]", "regions is 0"),
    ] {
        let error = Workload::parse(text).and_then(|workload| plan(&workload)).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// The system, its host, its requests per second, and its process's CPU use in cores, of 2.
type Process = (&'static str, &'static str, f64, f64);

const NOW: Wall = Wall(1_800_000_000_000);

/// A cluster that has been scraped for ten minutes. The load was three times as high in the first five.
fn scraped(processes: &[Process]) -> (Cluster, Tsdb) {
    let (mut cluster, tsdb) = (Cluster::default(), Tsdb::default());
    for (port, &(system, host, rate, cpu)) in processes.iter().enumerate() {
        let address = format!("{host}:{port}");
        let labels =
            Labels::new([("job", "seawall"), ("instance", &address), ("system", system), ("host", host)]);
        for second in (0..=600).step_by(15) {
            let work = f64::from(second + 2 * second.min(300));
            let (requests, cpu) = (rate * work, cpu * work);
            let text = format!(
                "seawall_{system}_http_requests_total {requests}\nprocess_cpu_seconds_total {cpu}\nprocess_cpu_cores 2\n\
                 process_resident_memory_bytes 1e8\nseawall_store_batches_total {}\nseawall_store_reads_total 0\n\
                 seawall_store_standby_reads_total 0\nseawall_store_readers{{shard=\"{system}-0\"}} 2\n",
                requests / 100.0
            );
            tsdb.record(&labels, Wall(NOW.0 - i64::from(600 - second) * 1_000), Some(&text));
        }
        cluster.instances.push(Instance {
            system,
            host: host.to_owned(),
            address,
            health: Health::Ready,
            ..Instance::default()
        });
    }
    (cluster, tsdb)
}

#[test]
fn live_workload_has_the_peak_and_the_measured_cpu_time() {
    let shared_cpu = 2.0 * (costs::GRAPH + costs::FEED) / 1_000.0;
    let (cluster, tsdb) = scraped(&[
        ("links", "a", 1_000.0, 0.02),
        ("links", "b", 1_000.0, 0.04),
        // One process, which uses twice the published costs.
        ("graph", "a", 1_000.0, shared_cpu),
        ("feed", "a", 1_000.0, shared_cpu),
        ("chat", "c", 0.1, 0.01),
    ]);
    let (workload, notes) = measure::measure(&cluster, &tsdb, NOW, Duration::from_secs(3_600));
    let services: Vec<_> = workload
        .service
        .iter()
        .map(|s| (&s.name[..], s.requests, s.instances, s.instance.cpu_micros))
        .collect();
    let expected = [
        ("links", Some(6_000.0), Some(2), Some(30.0)),
        ("chat", Some(0.3), Some(1), None),
        ("graph", Some(3_000.0), Some(1), Some(2.0 * costs::GRAPH)),
        ("feed", Some(3_000.0), Some(1), Some(2.0 * costs::FEED)),
    ];
    assert_eq!((&services[..], notes.len()), (&expected[..], 0));
    assert_eq!(
        (workload.database.len(), workload.database[0].writes, workload.database[0].shards),
        (3, Some(60.0), Some(1))
    );
    assert_eq!(Workload::parse(&workload.to_toml()).as_ref(), Ok(&workload));
    assert!(
        plan(&workload).unwrap().capacities[0].contains("2 cores at 30 µs per request: measured over 1m")
    );
    let (recent, _) = measure::measure(&cluster, &tsdb, NOW, Duration::from_secs(120));
    assert_eq!(recent.service[0].requests, Some(2_000.0));
    let (unknown, notes) = measure::measure(&cluster, &Tsdb::default(), NOW, Duration::from_secs(120));
    assert_eq!((unknown, notes.len()), (Workload::default(), 4));
}

#[test]
fn systems_in_one_process_are_planned_as_one_database() {
    let (cluster, tsdb) = (scraped(&[("links", "a", 0.0, 0.1), ("chat", "a", 0.0, 0.1)]).0, Tsdb::default());
    for (primary, instance) in cluster.instances.iter().enumerate() {
        let labels = Labels::new([("instance", &*instance.address), ("system", instance.system)]);
        for second in (0..=600).step_by(15) {
            let text = format!(
                "seawall_process_primary {primary}\nseawall_store_batches_total {}\nseawall_store_reads_total 0\n\
                 seawall_store_standby_reads_total 0\nseawall_store_readers{{shard=\"links-0\"}} 2\n\
                 seawall_store_readers{{shard=\"chat-0\"}} 2\n",
                10 * second
            );
            tsdb.record(&labels, Wall(NOW.0 - (600 - second) * 1_000), Some(&text));
        }
    }
    let databases = measure::measure(&cluster, &tsdb, NOW, Duration::from_secs(300)).0.database;
    let found = Vec::from_iter(databases.iter().map(|d| (&*d.name, d.writes, d.shards)));
    assert_eq!(found, [("shared", Some(10.0), None)]);
}

#[test]
fn idle_service_needs_a_spare_too() {
    let idle =
        Workload::parse("[[service]]\nname = 'a'\nrequests = 0\ninstances = 1\ninstance.requests = 100");
    assert_eq!(plan(&idle.unwrap()).unwrap().notes, ["a: add 1 now, for spare"]);
}

#[test]
fn redundancy_counts_hosts_and_the_load_after_a_loss() {
    let (mut cluster, tsdb) = scraped(&[
        ("links", "a", 1.0, 0.1),
        ("links", "a", 1.0, 0.1),
        ("chat", "a", 1.0, 0.8),
        ("chat", "b", 1.0, 0.8),
        ("graph", "a", 1.0, 1.2),
        ("graph", "b", 1.0, 1.2),
    ]);
    let status = |cluster: &Cluster, tsdb: &Tsdb, component: &str| {
        redundancy(cluster, tsdb, NOW)
            .into_iter()
            .find(|finding| finding.component == component)
            .unwrap()
            .status
    };
    let expected =
        [Status::SinglePoint, Status::Redundant, Status::SinglePoint, Status::Unknown, Status::Unknown];
    assert_eq!(
        ["links", "chat", "graph", "registry", "database"].map(|name| status(&cluster, &tsdb, name)),
        expected
    );
    assert_eq!(status(&cluster, &Tsdb::default(), "chat"), Status::Unknown);
    cluster.instances[3].health = Health::Down;
    assert_eq!(status(&cluster, &tsdb, "chat"), Status::SinglePoint);
    // A letter is a voter's host; a capital one has failed.
    for (hosts, expected) in [
        ("a", Status::SinglePoint),
        ("abc", Status::Redundant),
        ("aab", Status::SinglePoint),
        ("abC", Status::SinglePoint),
        ("abcd", Status::BelowTarget),
        ("aabbc", Status::Redundant),
    ] {
        let member = |host: char| Member {
            host: host.into(),
            alive: host.is_lowercase(),
            voter: true,
            ..Member::default()
        };
        cluster.members = hosts.chars().map(member).collect();
        assert_eq!(status(&cluster, &tsdb, "registry"), expected, "{hosts}");
    }
}

#[test]
fn layer_4_balancers_need_two_spares() {
    let (cluster, tsdb) = scraped(&[("balancer", "a", 1.0, 0.1), ("balancer", "b", 1.0, 0.1)]);
    let balancer =
        || redundancy(&cluster, &tsdb, NOW).into_iter().map(|f| (f.required, f.status)).nth(1).unwrap();
    assert_eq!(balancer(), ("N+1".to_owned(), Status::Redundant));
    tsdb.record(&Labels::new([("instance", "a")]), NOW, Some("seawall_balancer_l4_connections_total 1\n"));
    assert_eq!(balancer(), ("N+2".to_owned(), Status::BelowTarget));
}
