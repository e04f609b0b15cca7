use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::op::{Message, ResponseCode};
use proptest::collection::vec;
use proptest::prelude::*;
use seawall_net::telemetry::Scope;
use seawall_policy::{Mono, Rng};

use super::limiter::Limiter;
use super::metrics::Metrics;
use super::plan::Choice;
use super::regions::RegionState;
use super::responder::{Snapshot, Target, Transport};
use super::*;
use crate::backend::Health;
use crate::config::Config;

const CONFIG: &str = "
    listen = ['127.0.0.1:5353']
    rate_limit = { responses_per_second = 10 }
    region = [{ name = 'a', pool = 'p', weight = 3 }, { name = 'b', pool = 'p' }]
    [[zone]]
    name = 'z.test'
    nameservers = ['ns.z.test']
    geo_names = ['www.z.test', '*.w.z.test']
    records = [{ name = 'ns.z.test', type = 'A', value = '192.0.2.53' }]";
const SUBNET: &[u8] = b"\0\x08\0\x07\0\x01\x18\0\x0a\x01\x02";
const LOCAL: (IpAddr, Transport) = (IpAddr::V4(Ipv4Addr::LOCALHOST), Transport::Udp(Mono(1 << 40)));

/// Region `i` is up at 192.0.2.`i`.
fn snapshot() -> Snapshot {
    let loaded = Arc::new(Loaded::new(&toml::from_str(CONFIG).unwrap(), None).unwrap());
    let target =
        |i| Target { addresses: [vec![[192, 0, 2, i].into()], Vec::new()], answers: Default::default() };
    Snapshot {
        regions: vec![target(0), target(1)],
        choices: vec![[Choice { regions: loaded.locations.nearest[0], is_healthy: true }; 2]],
        ttl: 30,
        challenges: Arc::default(),
        limiter: Arc::new(Limiter::new(&loaded.config.rate_limit, 1)),
        metrics: Arc::new(Metrics::new(&Scope::new("test"))),
        loaded,
    }
}

/// With an OPT record for each of `options`.
fn query(name: &str, kind: u8, options: &[&[u8]]) -> Vec<u8> {
    let mut packet = vec![0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, options.len() as u8];
    packet.extend(records::name(name).unwrap().iter().chain(&[0, kind, 0, 1]));
    for options in options {
        packet.extend([0, 0, 41, 16, 0, 0, 0, 0, 0, 0, options.len() as u8].iter().chain(*options));
    }
    packet
}

fn respond(snapshot: &Snapshot, packet: &[u8], origin: (IpAddr, Transport), rng: &mut Rng) -> Vec<u8> {
    let mut response = Vec::new();
    snapshot.respond(packet, origin, rng, &mut response);
    response
}

#[test]
fn malformed_packets_get_formerr_or_nothing() {
    let (snapshot, valid) = (snapshot(), query("www.z.test", 1, &[SUBNET]));
    let rcode =
        |packet: &[u8]| respond(&snapshot, packet, LOCAL, &mut Rng::new(1)).get(3).map(|flags| flags & 15);
    let with = |at: usize, byte: u8| [&valid[..at], &[byte], &valid[at + 1..]].concat();
    let subnet = |value: &[u8]| query("www.z.test", 1, &[&[&[0, 8, 0, value.len() as u8], value].concat()]);
    assert_eq!((rcode(&valid), rcode(&with(2, 0x80))), (Some(0), None));
    assert_eq!(rcode(&subnet(&[0; 4])), Some(0), "family 0");
    assert_eq!(rcode(&[with(11, 7), vec![0; 6 * 11]].concat()), Some(0), "seven records");
    for len in 0..valid.len() {
        assert_eq!(rcode(&valid[..len]), (len >= 12).then_some(1), "the first {len} bytes");
    }
    for (what, packet) in [
        ("trailing bytes", [&valid[..], &[0]].concat()),
        ("no question", vec![0; 12]),
        ("two questions", with(5, 2)),
        ("a pointer to itself", [&valid[..12], b"\xc0\x0c\0\x01\0\x01", &valid[28..]].concat()),
        ("a pointer into the header", [&valid[..12], b"\xc0\0\0\x01\0\x01", &valid[28..]].concat()),
        ("eight records", [with(11, 8), vec![0; 7 * 11]].concat()),
        ("half an option", query("www.z.test", 1, &[&SUBNET[..6]])),
        ("a name of 257 bytes", [&valid[..12], &b"\x01a".repeat(128), &valid[23..]].concat()),
        ("two OPT records", query("www.z.test", 1, &[b"", b""])),
        ("two subnets", query("www.z.test", 1, &[&SUBNET.repeat(2)])),
        ("an unknown family", subnet(b"\0\x03\x08\0\x0a")),
        ("a scope", subnet(b"\0\x01\x08\x08\x0a")),
        ("bits beyond the prefix", subnet(b"\0\x01\x07\0\x0b")),
        ("too many address bytes", subnet(b"\0\x01\x08\0\x0a\0")),
        ("an IPv4 prefix of 33", subnet(b"\0\x01\x21\0\x0a\0\0\0\0")),
    ] {
        assert_eq!(rcode(&packet), Some(1), "{what}");
    }
}

#[test]
fn no_packet_panics_and_every_response_is_well_formed() {
    let snapshot = snapshot();
    let names = prop::sample::select(vec!["www.z.test", "z.test", "a.b.w.z.test", "x.z.test", "other.test"]);
    let kinds = prop::sample::select(vec![1, 2, 6, 28, 252, 255]);
    let edits = vec((any::<prop::sample::Index>(), prop_oneof![0..4_u8, any::<u8>()]), 0..4);
    let edited = (names, kinds, 0..2_usize, edits).prop_map(|(name, kind, edns, edits)| {
        let mut packet = query(name, kind, &[SUBNET][..edns]);
        edits.iter().for_each(|(at, byte)| *at.get_mut(&mut packet) = *byte);
        packet
    });
    let packets = prop_oneof![4 => edited, 1 => vec(any::<u8>(), 0..300)];
    proptest!(ProptestConfig::with_cases(5_000), |(packet in packets)| {
        let response = respond(&snapshot, &packet, LOCAL, &mut Rng::new(1));
        prop_assert_eq!(response.is_empty(), packet.len() < 12 || packet[2] >= 0x80);
        // hickory has other rules for the sections of other opcodes.
        if !response.is_empty() && response[2] & 0x78 == 0 {
            let rcode = Message::from_vec(&response).unwrap().metadata.response_code;
            let is_error = !matches!(rcode, ResponseCode::NoError | ResponseCode::NXDomain);
            let len_max = if is_error { packet.len() } else { 512 };
            prop_assert!(response[..2] == packet[..2] && response.len() <= len_max);
        }
    });
}

#[test]
fn equally_near_regions_share_by_weight() {
    let (snapshot, packet, mut rng) = (snapshot(), query("www.z.test", 1, &[]), Rng::new(1));
    let to_first =
        (0..4_000).filter(|_| respond(&snapshot, &packet, LOCAL, &mut rng).ends_with(&[2, 0])).count();
    assert!((2_900..3_100).contains(&to_first), "{to_first}");
}

#[test]
fn rate_limit_counts_equal_responses_per_network_and_slips_some() {
    let (snapshot, mut rng) = (snapshot(), Rng::new(1));
    // How many of 200 queries get a whole response, and how many a truncated one. `N` varies.
    let mut flood = |name: &str, client: &str, transport| {
        let mut counts = (0, 0);
        for i in 0..200 {
            let (packet, client) =
                (query(&name.replace('N', &i.to_string()), 1, &[]), client.replace('N', &i.to_string()));
            let response = respond(&snapshot, &packet, (client.parse().unwrap(), transport), &mut rng);
            match response.get(2).map(|flags| flags & 2) {
                Some(0) => counts.0 += 1,
                Some(_) => counts.1 += usize::from(response.len() == packet.len()),
                None => {}
            }
        }
        counts
    };
    for name in ["www.z.test", "N.z.test", "N.w.z.test", "N.other.test"] {
        for client in ["198.51.100.N", "198.51.101.N", "2001:db8::N"] {
            let (whole, slipped) = flood(name, client, LOCAL.1);
            assert!(whole == 10 && (70..120).contains(&slipped), "{name} {client}: {whole} {slipped}");
        }
    }
    assert_eq!(flood("www.z.test", "198.51.100.1", Transport::Tcp), (200, 0));
    assert_eq!(flood("www.z.test", "127.0.0.1", LOCAL.1), (200, 0));
    assert_eq!(flood("www.z.test", "198.51.100.1", Transport::Udp(Mono(1 << 41))).0, 10);
}

proptest! {
    /// Against a search of all networks, in a space of 256 addresses.
    #[test]
    fn longest_prefix_wins_and_the_scope_is_the_widest_with_one_answer(
        networks in vec((any::<u8>(), 0..=8_u32, 0..2_usize), 0..12),
        client: u8,
    ) {
        let mut config: GeoDns = toml::from_str(CONFIG).unwrap();
        for (first, len, region) in &networks {
            config.region[*region].networks.push(format!("{first}.0.0.0/{len}").try_into().unwrap());
        }
        let shares = |a: u8, b: u8, len: u32| (a ^ b).leading_zeros() >= len;
        let expected = |client: u8| {
            let matching = networks.iter().filter(|(first, len, _)| shares(*first, client, *len));
            let longest = matching.clone().map(|network| network.1).max();
            let claims = matching.filter(|network| Some(network.1) == longest);
            longest.map_or(0b11, |_| locations::set_of(claims.map(|network| network.2)))
        };
        let is_uniform = |len: &u32| (0..=255).all(|other| !shares(other, client, *len) || expected(other) == expected(client));
        let locations = Locations::load(&config).unwrap();
        let (location, scope) = locations.find([client, 9, 9, 9].into());
        prop_assert_eq!((locations.nearest[location], Some(scope.into())), (expected(client), (0..=8).find(is_uniform)));
    }
}

#[test]
fn region_offers_its_healthy_addresses() {
    let pool = "[pool.p]\nbackends = ['127.0.0.1:1', '127.0.0.2:1', '[::1]:1']\n[[route]]\npool = 'p'";
    let table = crate::fixture::table(pool);
    let members = &table.pools[0].members;
    let observe = |keys: &str| RegionState::observe(&toml::from_str(keys).unwrap(), members, None);
    assert_eq!((observe("").health, observe("").is_up), (Health::Unchecked, [false; 2]));
    for (member, is_up) in members.iter().zip([true, false, false]) {
        let result =
            if is_up { Ok(()) } else { Err((seawall_policy::probe::CheckResult::Fail, String::new())) };
        member.backend.record_check(&seawall_policy::probe::Policy::fast(), result);
    }
    for (keys, health, is_up, addresses) in [
        ("", Health::Up, [true, false], "[[127.0.0.1], [::1]]"),
        ("addresses = ['192.0.2.1', '127.0.0.2']", Health::Up, [true, true], "[[192.0.2.1], []]"),
        ("backends_min = 2", Health::Down, [false, false], "[[127.0.0.1, 127.0.0.2], [::1]]"),
    ] {
        let state = observe(keys);
        assert_eq!(
            (state.health, state.is_up, &*format!("{:?}", state.addresses)),
            (health, is_up, addresses)
        );
    }
    let emptied = RegionState::observe(&Default::default(), &[], Some(&observe("")));
    assert_eq!((emptied.health, emptied.addresses), (Health::Down, observe("").addresses));
}

#[test]
fn configuration_errors_name_their_key() {
    let record = |fields: &str| format!("records = [{{ {fields} }}, ");
    for (old, new, key) in [
        ("'127.0.0.1:5353'", "".to_owned(), "listen"),
        (":5353", ":8081".to_owned(), "listen"),
        ("rate_limit", "ttl = '1500ms'\nrate_limit".to_owned(), "ttl"),
        ("rate_limit", "default_regions = ['c']\nrate_limit".to_owned(), "default_regions"),
        ("'b'", "'a'".to_owned(), "region[1].name"),
        ("'p',", "'q',".to_owned(), "region[0].pool"),
        ("weight = 3", "failover = ['c']".to_owned(), "region[0].failover"),
        ("weight = 3", "countries = ['DE']".to_owned(), "region[0].countries"),
        ("['ns.z.test']", "['ns2.z.test']".to_owned(), "zone[0].nameservers"),
        ("'www.z.test'", "'www'".to_owned(), "zone[0].geo_names"),
        ("'www.z.test'", "'bücher.z.test'".to_owned(), "zone[0].geo_names"),
        (
            "records = [",
            record("name = 'www.z.test', type = 'A', value = '192.0.2.1'"),
            "zone[0].records[0].name",
        ),
        (
            "records = [",
            record("name = 'z.test', type = 'CNAME', value = 'a.test'"),
            "zone[0].records[0].name",
        ),
        (
            "records = [",
            record("name = 'a.z.test', type = 'NS', value = 'a.test'"),
            "zone[0].records[0].type",
        ),
        (
            "records = [",
            record("name = 'z.test', type = 'MX', value = 'mx.z.test'"),
            "zone[0].records[0].value",
        ),
        ("records = [", record("name = 'z.test', type = 'TXT', value = '\"a\"'"), "zone[0].records[0].value"),
    ] {
        let geodns = Some(toml::from_str(&CONFIG.replacen(old, &new, 1)).unwrap());
        let errors =
            Config { geodns, ..toml::from_str("pool.p.backends = ['127.0.0.1:1']").unwrap() }.check();
        assert!(
            errors.len() == 1 && errors[0].starts_with(&format!("balancer.geodns.{key}: ")),
            "{new}: {errors:?}"
        );
    }
}
