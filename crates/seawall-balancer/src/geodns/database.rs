//! Reads the networks of the regions' countries and continents from a MaxMind DB file.

use std::collections::HashMap;
use std::path::Path;

use maxminddb::PathElement::Key;
use maxminddb::{LookupResult, Reader};

use super::config::Region;
use super::locations::{Prefix, RegionSet, set_of};

/// City databases have about 15 million. A damaged file can describe endless ones.
const NETWORKS_MAX: usize = 50_000_000;
/// A file is refused if none of its first networks has a country.
const SAMPLE_NETWORKS: usize = 10_000;

/// Calls `assign` with each network that some region claims. A country's regions take precedence over its
/// continent's. The error completes a sentence about the file.
pub(super) fn read(
    file: &Path,
    regions: &[Region],
    assign: &mut dyn FnMut(Prefix, RegionSet),
) -> Result<(), String> {
    let damaged = |error| format!("is not a complete, unpacked .mmdb file ({error})");
    let bytes = std::fs::read(file).map_err(|error| format!("cannot be read ({error})"))?;
    let reader = Reader::from_source(bytes).map_err(damaged)?;
    let claiming = |code: Option<&str>, codes: fn(&Region) -> &Vec<String>| {
        let claims = |i: &usize| codes(&regions[*i]).iter().any(|own| Some(own.as_str()) == code);
        Some(set_of((0..regions.len()).filter(claims))).filter(|set| *set != 0)
    };
    let (mut by_record, mut has_countries, mut has_continents) = (HashMap::new(), false, false);
    for (count, entry) in reader.networks(Default::default()).map_err(damaged)?.enumerate() {
        if count == NETWORKS_MAX {
            return Err(format!("has more than {NETWORKS_MAX} networks; use a country database"));
        }
        if count == SAMPLE_NETWORKS && !has_countries {
            break;
        }
        let entry = entry.map_err(damaged)?;
        let nearest = *by_record.entry(entry.offset()).or_insert_with(|| {
            let country = code(&entry, ["country", "iso_code", "country_code"]);
            let continent = code(&entry, ["continent", "code", "continent_code"]);
            has_countries |= country.is_some();
            has_continents |= continent.is_some();
            claiming(country, |region| &region.countries)
                .or_else(|| claiming(continent, |region| &region.continents))
        });
        if let Some(nearest) = nearest {
            let network = entry.network().map_err(damaged)?;
            assign(Prefix::new(network.ip(), network.prefix().into()), nearest);
        }
    }
    if !has_countries {
        return Err("has no countries; use a country or city database".to_owned());
    }
    if !has_continents && regions.iter().any(|region| !region.continents.is_empty()) {
        return Err("has no continents; list the regions' countries instead".to_owned());
    }
    Ok(())
}

/// A two-letter code. MaxMind and DB-IP nest it in `field`; IPinfo has it in `flat` or in `field` itself.
fn code<'a>(entry: &LookupResult<'a, Vec<u8>>, [field, nested, flat]: [&str; 3]) -> Option<&'a str> {
    [&[Key(field), Key(nested)][..], &[Key(flat)], &[Key(field)]]
        .into_iter()
        .find_map(|path| entry.decode_path::<&str>(path).ok()?.filter(|code| code.len() == 2))
}
