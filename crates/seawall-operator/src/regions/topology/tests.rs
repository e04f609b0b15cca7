use super::*;

const THREE: &str = r#"
failover = "automatic"
[[region]]
name = "us"
hosts = ["US1.example.org.", "us2", "us3"]
databases = ["usdb1", "usdb2"]
[[region]]
name = "eu"
hosts = ["eu1"]
databases = ["eu1", "eudb2"]
replication = "synchronous"
redis = "redis://:s3cret@cache"
[[region]]
name = "ap"
hosts = ["ap1"]
databases = ["apdb"]
share = 2
"#;

const TWO: &str = r#"
region = [
  { name = "us", hosts = ["us1"], databases = ["us1", "us2", "us3"] },
  { name = "eu", hosts = ["eu1"], databases = ["eu1", "eu2"] },
]
"#;

#[test]
fn synchronous_regions_join_the_home_cluster_and_the_others_follow_it() {
    let topology = Topology::parse(THREE).unwrap();
    let mut found = Vec::new();
    for Database { port, api_port, clusters, .. } in topology.databases() {
        for cluster in clusters {
            assert_eq!(cluster.dcs, Dcs::Global);
            let (hosts, count, strict) =
                (cluster.host_list(), cluster.synchronous_node_count(), cluster.is_strict());
            found.push(format!("{} {port} {api_port} {hosts} {count} {strict}", cluster.scope));
        }
    }
    let expected = [
        "us_us 5432 8008 usdb1,usdb2,eu1,eudb2 2 true",
        "us_ap 5432 8008 apdb 0 false",
        "ap_ap 5433 8009 apdb,eu1,eudb2 2 false",
        "ap_us 5433 8009 usdb1,usdb2 1 false",
    ];
    assert_eq!(found, expected);
    let voters: Vec<_> = topology.global_members().into_iter().filter(|m| m.votes).map(|m| m.host).collect();
    assert_eq!(voters, ["usdb1", "eu1", "apdb"]);
    let servers: Vec<_> = topology.name_servers().into_iter().map(|server| server.admin).collect();
    assert_eq!(servers, ["us1.example.org:8081", "us2:8081", "eu1:8081", "ap1:8081"]);
}

#[test]
fn two_sites_use_their_own_registries_until_a_witness_is_added() {
    let topology = Topology::parse(TWO).unwrap();
    let clusters = topology.databases().remove(0).clusters;
    assert!(topology.global_members().is_empty() && clusters[0].is_strict());
    assert_eq!(topology.registry_addresses(&clusters[1].dcs), ["eu1:8500"]);
    let topology = Topology::parse(&format!("{TWO}witness.host = \"w\"")).unwrap();
    assert_eq!(
        topology.registry_addresses(&topology.databases()[0].clusters[1].dcs).last().unwrap(),
        "w:8510"
    );
}

#[test]
fn a_copy_of_the_file_has_everything_but_the_redis_url() {
    let mut topology = Topology::parse(THREE).unwrap();
    let copy = Topology::parse(&toml::to_string(&topology).unwrap()).unwrap();
    assert!(topology.regions[1].redis.take().is_some());
    assert_eq!(copy, topology);
}

#[test]
fn invalid_files_are_refused_with_the_key() {
    for (text, expected) in [
        (String::new(), "list 2 to 9 regions"),
        (format!("failover = \"automatic\"{TWO}"), "failover: \"automatic\" needs a third site"),
        (
            TWO.replace("\"eu\",", "\"eu\", replication = \"synchronous\","),
            "\"synchronous\" needs a third site",
        ),
        (TWO.replace("\"us\",", "\"us\", share = 0,"), "at least one region a share"),
        (TWO.replace("\"us\",", "\"us\", follower_only = true,"), "set share = 0"),
        (TWO.replace("\"eu\",", "\"us\","), "used twice"),
        (TWO.replace("\"eu\",", "\"../eu\","), "name: use up to 24"),
        (TWO.replace("eu2", "US2"), "us2 is also in the region \"us\""),
        (TWO.replace("eu2", "eu1"), "listed twice"),
        (TWO.replace("eu2", "eu2:5432"), "without a user or a port"),
        (TWO.replace("eu2", "127.0.0.1"), "cannot reach"),
        (format!("{TWO}witness.host = \"eu2\""), "witness.host: it is in the region"),
        (TWO.replace("\"eu\",", "\"eu\", follower_only = true,") + "on_lag = 'hold'", "on_lag"),
        (format!("{TWO}lag_max = \"0s\""), "lag_max"),
        (format!("{TWO}lag_max = 30"), "; write it like lag_max = \"30s\""),
        (TWO.replace("\"us\",", "\"us\", share = 0.5,"), "; write it like share = 2"),
        (
            TWO.replace("\"us\",", "\"us\", addresses = ['10.0.0.1', 'us1'],"),
            "; write it like addresses = [\"",
        ),
        (THREE.replace("redis =", "cache ="), "line 12: unknown field `cache`"),
    ] {
        let problems = Topology::parse(&text).unwrap_err().join("\n");
        assert!(problems.contains(expected) && !problems.contains("s3cret"), "{expected}: {problems}");
    }
}
