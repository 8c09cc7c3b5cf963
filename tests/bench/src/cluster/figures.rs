//! Aggregates the runs into medians and ratios, and formats them as a table and as JSON.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::load::Taken;
use super::managed;
use crate::pair::Failure;
use crate::report::{Spread, Table, ratio};

/// The reported ratios, as JSON key prefix, numerator network and denominator network.
const RATIOS: [(&str, &str, &str); 3] = [
    ("writes", "quicraft", GRPC),
    ("writes", "quicraft", "channel"),
    ("propose", managed::NAME, GRPC),
];
const GRPC: &str = "tonic";

/// The minimum number of clients for a scenario to count towards the lowest ratio. Fewer clients
/// measure only latency.
const BUSY_CLIENTS: usize = 64;

/// A scenario: a number of groups and clients on one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scenario {
    pub(crate) groups: u64,
    pub(crate) clients: usize,
    pub(crate) network: &'static str,
}

/// The results of all rounds of one scenario.
#[derive(Debug, Default)]
struct Rounds {
    writes_per_second: Spread,
    p50_ms: Spread,
    p99_ms: Spread,
    cpu_us_per_write: Spread,
}

/// The results of all scenarios.
#[derive(Debug, Default)]
pub(crate) struct Figures(BTreeMap<Scenario, Rounds>);

impl Figures {
    pub(crate) fn add(&mut self, scenario: Scenario, taken: &Taken) -> Result<(), Failure> {
        let rounds = self.0.entry(scenario).or_default();
        rounds.writes_per_second.add(taken.writes_per_second)?;
        rounds.p50_ms.add(taken.p50_ms)?;
        rounds.p99_ms.add(taken.p99_ms)?;
        rounds.cpu_us_per_write.add(taken.cpu_us_per_write)
    }

    /// Returns a scenario's write rate divided by its rate on `network`, if both were measured.
    fn over(&self, scenario: Scenario, network: &'static str) -> Result<Option<f64>, Failure> {
        let scenarios = (
            self.0.get(&scenario),
            self.0.get(&Scenario {
                network,
                ..scenario
            }),
        );
        let (Some(ours), Some(theirs)) = scenarios else {
            return Ok(None);
        };
        ratio(&ours.writes_per_second, &theirs.writes_per_second).map(Some)
    }

    /// Returns the ratios by JSON key, including Quicraft's lowest ratio to gRPC with many clients.
    fn ratios(&self) -> Result<BTreeMap<String, f64>, Failure> {
        let (mut ratios, mut least) = (BTreeMap::new(), f64::INFINITY);
        for (what, whose, over) in RATIOS {
            for &scenario in self.0.keys().filter(|scenario| scenario.network == whose) {
                let Some(ratio) = self.over(scenario, over)? else {
                    continue;
                };
                let (clients, groups) = (scenario.clients, scenario.groups);
                ratios.insert(format!("{what}_{clients}_{groups}_vs_{over}"), ratio);
                if (what, over) == ("writes", GRPC) && clients >= BUSY_CLIENTS {
                    least = least.min(ratio);
                }
            }
        }
        if least.is_finite() {
            ratios.insert(format!("least_vs_{GRPC}"), least);
        }
        Ok(ratios)
    }

    /// Returns a JSON object with one key per ratio, and the medians nested by network, clients and
    /// groups.
    pub(crate) fn json(&self) -> Result<Value, Failure> {
        let mut object = Map::new();
        for (key, ratio) in self.ratios()? {
            object.insert(key, json!(ratio));
        }
        let mut medians = json!({});
        for (scenario, rounds) in &self.0 {
            let (groups, clients) = (scenario.groups.to_string(), scenario.clients.to_string());
            medians[scenario.network][clients][groups] = json!({
                "writes_per_second": rounds.writes_per_second.median(),
                "p50_ms": rounds.p50_ms.median(),
                "p99_ms": rounds.p99_ms.median(),
                "cpu_us_per_write": rounds.cpu_us_per_write.median(),
            });
        }
        object.insert("medians".to_owned(), medians);
        Ok(Value::Object(object))
    }

    /// Returns the results as a human-readable table.
    pub(crate) fn table(&self) -> Result<Table, Failure> {
        let mut table = Table::new([
            "network",
            "groups",
            "clients",
            "writes/s",
            "p50 ms",
            "p99 ms",
            "CPU us/write",
            "vs gRPC",
        ]);
        for (scenario, rounds) in &self.0 {
            let over = (scenario.network != GRPC).then(|| self.over(*scenario, GRPC));
            table.row([
                scenario.network.to_owned(),
                scenario.groups.to_string(),
                scenario.clients.to_string(),
                format!("{:.0}", rounds.writes_per_second),
                format!("{:.2}", rounds.p50_ms),
                format!("{:.2}", rounds.p99_ms),
                format!("{:.1}", rounds.cpu_us_per_write),
                over.transpose()?
                    .flatten()
                    .map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            ]);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(writes_per_second: f64) -> Taken {
        Taken {
            writes_per_second,
            p50_ms: 1.0,
            p99_ms: 2.0,
            cpu_us_per_write: 3.0,
        }
    }

    const fn scenario(network: &'static str) -> Scenario {
        Scenario {
            groups: 64,
            clients: 1_024,
            network,
        }
    }

    #[test]
    fn ratios_use_medians() {
        let mut figures = Figures::default();
        for writes in [10.0, 300.0, 20.0] {
            figures.add(scenario("quicraft"), &taken(writes)).unwrap();
        }
        figures.add(scenario("tonic"), &taken(5.0)).unwrap();
        figures.add(scenario("channel"), &taken(40.0)).unwrap();
        figures.add(scenario("propose"), &taken(35.0)).unwrap();
        let json = figures.json().unwrap();
        assert_eq!(json["writes_1024_64_vs_tonic"], 4.0);
        assert_eq!(json["writes_1024_64_vs_channel"], 0.5);
        assert_eq!(json["propose_1024_64_vs_tonic"], 7.0);
        let ours = &json["medians"]["quicraft"]["1024"]["64"];
        assert_eq!(ours["writes_per_second"], 20.0);
        let table = figures.table().unwrap().to_string();
        assert!(
            table.contains("4.00") && table.contains("20 (10..300)"),
            "{table}"
        );
    }

    #[test]
    fn lowest_ratio_ignores_scenarios_with_few_clients() {
        let mut figures = Figures::default();
        for (clients, writes) in [(1, 1.0), (64, 30.0), (1_024, 20.0)] {
            for (network, writes) in [("quicraft", writes), ("tonic", 10.0)] {
                let scenario = scenario(network);
                let scenario = Scenario {
                    clients,
                    ..scenario
                };
                figures.add(scenario, &taken(writes)).unwrap();
            }
        }
        assert_eq!(figures.json().unwrap()["least_vs_tonic"], 2.0);
    }

    #[test]
    fn single_network_has_no_ratio() {
        let mut figures = Figures::default();
        figures.add(scenario("tonic"), &taken(5.0)).unwrap();
        assert_eq!(figures.json().unwrap().as_object().map(Map::len), Some(1));
    }

    #[test]
    fn round_without_writes_is_rejected() {
        let added = Figures::default().add(scenario("quicraft"), &taken(0.0));
        assert!(added.is_err());
    }
}
