//! Diagnoses of clusters with one or more faults.

use serde_json::{Value, json};

use super::*;

/// Returns the overview of five nodes with `meta` and `shards` shards of three replicas, in which
/// the nodes `down` do not respond. `change` may alter the other nodes.
fn diagnose(shards: u64, down: &[u64], change: impl Fn(u64, &mut Value)) -> Diagnosis {
    diagnose_with(shards, down, change, |_| {})
}

/// Works like [`diagnose`], and lets `change_shard` alter the first shard.
fn diagnose_with(
    shards: u64,
    down: &[u64],
    change: impl Fn(u64, &mut Value),
    change_shard: impl Fn(&mut Value),
) -> Diagnosis {
    let group = |name: String, voters: Vec<u64>| {
        let up: Vec<_> = voters.iter().filter(|id| !down.contains(id)).collect();
        let members = voters.iter().map(|id| {
            let life = if down.contains(id) { "dead" } else { "alive" };
            json!({ "node": id, "role": "voter", "life": life })
        });
        let leader = up.first().filter(|_| up.len() * 2 > voters.len());
        let states = voters.iter().map(|id| {
            let state = match leader {
                _ if down.contains(id) => "down",
                Some(_) => "working",
                None => "storing",
            };
            json!({ "node": id, "state": state })
        });
        json!({
            "name": name, "leader": leader, "term": "1", "is_unused": false,
            "verdict": { "voters": states.collect::<Vec<_>>(), "factor": voters.len() },
            "health": "healthy", "settled": true, "members": members.collect::<Vec<_>>(),
        })
    };
    let shard = |index| {
        group(
            format!("notes/{index}"),
            (index..index + 3).map(|slot| slot % 5 + 1).collect(),
        )
    };
    let groups = [group("meta".to_owned(), (1..=5).collect())].into_iter();
    let nodes = (1..=5).map(|id| {
        let mut node = json!({
            "node": id, "raft": "", "http": "", "leads": 0, "groups": 0, "replicas": 0, "leaders": 0,
            "is_restarting": false, "is_departing": false, "is_hidden": false, "unlinked": [], "timing": [],
            "vitals": { "is_ready": true, "symptoms": [], "expiries": [] },
        });
        if down.contains(&id) {
            (node["silent"], node["vitals"]) = (json!("no answer"), Value::Null);
        }
        change(id, &mut node);
        node
    });
    let mut overview = json!({
        "cluster": "test", "node": 1, "formed": true, "can_change": false, "has_http_addresses": false,
        "nodes": nodes.collect::<Vec<_>>(), "groups": groups.chain((0..shards).map(shard)).collect::<Vec<_>>(),
        "zones": [], "certificate_ends": 0, "release": { "own": 1 }, "active_release": 1,
        "is_release_held": false, "factors": {}, "copies": [], "operations": [],
        "has_unfinished_repair": false, "awaiting_addition": {},
        "rebalancing": quicraft_manager::replication::Rebalancing::default(),
    });
    change_shard(&mut overview["groups"][1]);
    Diagnosis::of(&serde_json::from_value(overview).unwrap())
}

fn with_symptom(nodes: &[u64], reason: &str) -> impl Fn(u64, &mut Value) {
    move |id, node| {
        if nodes.contains(&id) {
            node["vitals"]["symptoms"] = json!([{ "reason": reason, "detail": "", "groups": [] }]);
        }
    }
}

#[test]
fn healthy_cluster_states_its_tolerance() {
    let diagnosis = diagnose(5, &[], |_, _| {});
    assert_eq!(
        (diagnosis.severity, diagnosis.findings.len()),
        (Severity::Ok, 0)
    );
    assert_eq!(diagnosis.headline, "All 6 groups are served by 5 nodes.");
    assert_eq!(
        diagnosis.tolerance,
        "Any 1 node can fail without stopping a group."
    );
}

#[test]
fn dead_nodes_are_one_cause_for_a_thousand_shards() {
    let diagnosis = diagnose(1_000, &[4, 5], with_symptom(&[1, 2, 3], "no_quorum"));
    assert_eq!(diagnosis.headline, "400 of 1001 groups are unavailable.");
    assert_eq!(
        diagnosis.tolerance,
        "Losing node 1, 2 or 3 would stop up to 401 groups."
    );
    let [finding] = &diagnosis.findings[..] else {
        panic!("{diagnosis:?}");
    };
    assert_eq!(finding.cause, "Nodes 4 and 5 are not responding.");
    let worst = "400 groups are unavailable: notes/2, notes/3, notes/7 and 397 more.";
    assert_eq!(
        (finding.severity, &*finding.effects[0]),
        (Severity::Critical, worst)
    );
    assert!(finding.remedy.ends_with("run `quicraft repair 4 5`."));
}

#[test]
fn remedy_for_lost_nodes_depends_on_what_has_lost_its_majority() {
    let remedy = |down| diagnose(5, down, |_, _| {}).findings.remove(0).remedy;
    assert!(remedy(&[5]).contains("quicraft replace 5"));
    assert!(remedy(&[3, 4, 5]).contains("lost-majority.md"));
    let stale = diagnose(5, &[5], |_, node| {
        node["refusal"] = json!("STALE_INCARNATION")
    });
    assert!(
        stale.findings[0]
            .cause
            .starts_with("Node 5 has come back with an empty")
    );
}

#[test]
fn node_that_is_expected_back_comes_before_any_step_that_loses_writes() {
    let remedy_for_dead = |down| {
        let diagnosis = diagnose(5, down, |id, node| node["is_restarting"] = json!(id == 5));
        let mut findings = diagnosis.findings.into_iter();
        let dead = findings.find(|finding| finding.cause.contains("not responding"));
        dead.unwrap().remedy
    };
    assert_eq!(
        remedy_for_dead(&[4, 5]),
        "Start it or check the network; if it is lost for good, first follow the advice for node 5; then run \
         `quicraft replace 4 NEW-ID HOST:PORT`."
    );
    let remedy = remedy_for_dead(&[3, 4, 5]);
    assert!(
        remedy.ends_with("advice for node 5; then run `quicraft repair 3 4`."),
        "{remedy}"
    );
}

#[test]
fn repair_names_every_node_that_may_be_lost() {
    let diagnosis = diagnose(5, &[4, 5], |id, node| {
        if id == 5 {
            node["fault"] = json!("cannot write 1.log; replace this node");
        }
    });
    let [dead, failed] = &diagnosis.findings[..] else {
        panic!("{diagnosis:?}");
    };
    assert_eq!(
        failed.cause,
        "Node 5 has stopped after a fault: cannot write 1.log; replace this node."
    );
    for finding in [dead, failed] {
        assert!(
            finding
                .remedy
                .ends_with("if nodes 4 and 5 are lost for good, run `quicraft repair 4 5`.")
        );
    }
}

#[test]
fn restore_is_finished_only_if_a_group_is_down_although_all_nodes_respond() {
    let step = |down, states| {
        let diagnosis = diagnose_with(
            1,
            down,
            with_symptom(&[2, 3], "restored"),
            with_voters(states),
        );
        let mut findings = diagnosis.findings.into_iter();
        findings
            .find(|finding| finding.cause.contains("restored"))
            .unwrap()
            .advice
            .step
    };
    assert!(matches!(
        step(&[], &["working", "behind", "behind"]),
        Step::Other { .. }
    ));
    assert_eq!(
        step(&[], &["storing"; 3]),
        Step::FinishRestore { on: [2, 3].into() }
    );
    assert_eq!(
        step(&[1], &["down", "storing", "storing"]),
        Step::Await { nodes: [1].into() }
    );
}

/// Returns the advice of the finding whose cause contains `text`.
fn advice_for(diagnosis: &Diagnosis, text: &str) -> Advice {
    let finding = diagnosis
        .findings
        .iter()
        .find(|finding| finding.cause.contains(text));
    finding.unwrap().advice.clone()
}

#[test]
fn replica_that_can_be_fixed_comes_before_any_step_that_loses_writes() {
    let fix = Step::Fix { nodes: [2].into() };
    let voters = with_voters(&["storing", "down", "down"]);
    let diagnosis = diagnose_with(1, &[3], with_symptom(&[2], "cannot_open"), voters);
    let repair = Step::Repair { nodes: [3].into() };
    assert_eq!(
        advice_for(&diagnosis, "not responding").if_lost,
        [fix.clone(), repair]
    );

    let symptoms = |id, node: &mut Value| {
        with_symptom(&[2], "cannot_open")(id, node);
        with_symptom(&[3], "restored")(id, node);
    };
    let diagnosis = diagnose_with(
        1,
        &[],
        symptoms,
        with_voters(&["storing", "down", "storing"]),
    );
    assert_eq!(advice_for(&diagnosis, "restored").step, fix);
}

#[test]
fn restored_nodes_are_admitted_everywhere_before_their_restore_is_finished() {
    let remedy_if_node_2_is_unlinked_from = |peer| {
        let change = |id, node: &mut Value| {
            with_symptom(&[2, 3], "restored")(id, node);
            if id == peer {
                node["unlinked"] = json!([2]);
            }
        };
        let diagnosis = diagnose_with(1, &[], change, with_voters(&["storing"; 3]));
        let mut findings = diagnosis.findings.into_iter();
        let finding = findings.find(|finding| finding.cause.contains("restored"));
        finding.unwrap().remedy
    };
    assert_eq!(
        remedy_if_node_2_is_unlinked_from(4),
        "Run `quicraft forget 2` on node 4; see docs/restore-node.md."
    );
    // The overview does not show which of two restored nodes refuses the other.
    assert_eq!(
        remedy_if_node_2_is_unlinked_from(3),
        "Run `quicraft forget 2` on node 3 and `quicraft forget 3` on node 2; see docs/restore-node.md."
    );
}

#[test]
fn restored_node_is_admitted_everywhere_before_a_dead_node_is_given_up() {
    let steps_if_lost = |unlinked: &[u64]| {
        let change = |id, node: &mut Value| {
            with_symptom(&[2], "restored")(id, node);
            if id == 1 {
                node["unlinked"] = json!(unlinked);
            }
        };
        let voters = with_voters(&["storing", "storing", "down"]);
        let diagnosis = diagnose_with(1, &[3], change, voters);
        advice_for(&diagnosis, "not responding").if_lost
    };
    let mut expected = vec![
        Step::FinishRestore { on: [2].into() },
        Step::Replace { nodes: [3].into() },
    ];
    assert_eq!(steps_if_lost(&[3]), expected);

    expected.insert(0, Step::Await { nodes: [2].into() });
    assert_eq!(steps_if_lost(&[2, 3]), expected);
}

#[test]
fn advice_for_a_dead_node_expects_an_outdated_one_back() {
    let diagnosis = diagnose(5, &[4, 5], |id, node| {
        if id == 4 {
            node["refusal"] = json!("STALE_INCARNATION");
        }
    });
    let advice = advice_for(&diagnosis, "not responding");
    assert_eq!(advice.lost, [5].into());
    assert_eq!(
        advice.if_lost,
        [
            Step::Await { nodes: [4].into() },
            Step::Replace { nodes: [5].into() }
        ]
    );
    let repair = Step::Repair {
        nodes: [4, 5].into(),
    };
    assert_eq!(
        advice_for(&diagnosis, "older data directory").if_lost,
        [repair]
    );
}

#[test]
fn status_is_not_ok_while_a_node_is_unready_or_reports_anything() {
    let unready = diagnose(5, &[], |id, node| {
        with_symptom(&[2], "no_quorum")(id, node);
        node["vitals"]["is_ready"] = json!(id != 2);
    });
    assert_eq!(
        unready.headline,
        "All 6 groups are served, but node 2 is not ready."
    );
    for reason in [
        "task_failed",
        "cannot_restart",
        "low_memory",
        "low_inodes",
        "of_a_later_version",
    ] {
        let diagnosis = diagnose(5, &[], with_symptom(&[2], reason));
        assert_eq!(diagnosis.severity, Severity::Warning, "{reason}");
    }
}

#[test]
fn step_of_a_later_version_can_be_decoded() {
    let step: Step = serde_json::from_value(json!({ "action": "dance", "nodes": [1] })).unwrap();
    assert_eq!(step, Step::Unknown);
}

#[test]
fn node_among_the_members_of_another_cluster_is_the_only_one_to_blame() {
    let diagnosis = diagnose(5, &[2, 3, 4, 5], |id, node| {
        with_symptom(&[1], "other_cluster")(id, node);
        if id != 1 {
            node["refusal"] = json!("WRONG_CLUSTER");
        }
    });
    assert_eq!(diagnosis.severity, Severity::Critical);
    assert_eq!(diagnosis.headline, "Node 1 refuses all requests.");
    assert_eq!(diagnosis.tolerance, "");
    let [finding] = &diagnosis.findings[..] else {
        panic!("{diagnosis:?}");
    };
    assert!(finding.remedy.contains("`quicraft replace 1 "));
}

#[test]
fn remedy_for_a_refused_member_keeps_its_data() {
    for (code, advice) in [
        ("WRONG_CLUSTER", "`quicraft replace`"),
        ("VERSION_MISMATCH", "Upgrade Quicraft"),
    ] {
        let mut diagnosis = diagnose(5, &[5], |_, node| node["refusal"] = json!(code));
        let remedy = diagnosis.findings.remove(0).remedy;
        assert!(remedy.contains(advice), "{remedy}");
        assert!(!remedy.contains("empty"), "{remedy}");
    }
}

#[test]
fn peers_that_refuse_this_node_as_outdated_do_not_count_as_lost() {
    let refuses = |_, node: &mut Value| node["refusal"] = json!("THIS_NODE_IS_STALE");
    let finding = diagnose(5, &[5], refuses).findings.remove(0);
    assert_eq!(finding.cause, "Node 5 has missed the restore of node 1.");

    let is_refused = |_, node: &mut Value| node["refusal"] = json!("MISSED_RESTORE");
    let finding = diagnose(3, &[2, 3], is_refused).findings.remove(0);
    assert_eq!(
        (&*finding.cause, &*finding.remedy),
        (
            "Node 1 has missed the restore of nodes 2 and 3.",
            "Run `quicraft forget 2` and `quicraft forget 3` on node 1; see docs/restore-node.md."
        )
    );

    let diagnosis = diagnose(5, &[3, 4, 5], |id, node| {
        with_symptom(&[1], "restored")(id, node);
        refuses(id, node);
    });
    let mut findings = diagnosis.findings.into_iter();
    let finding = findings
        .find(|finding| finding.cause.contains("refuse"))
        .unwrap();
    assert_eq!(
        (&*finding.cause, &*finding.remedy),
        (
            "Nodes 3, 4 and 5 refuse node 1, whose data is outdated.",
            "Run `quicraft forget 1` on nodes 3, 4 and 5; see docs/restore-node.md."
        )
    );
}

/// Returns a change that gives a shard with a factor of 3 voters in these states.
fn with_voters(states: &[&str]) -> impl Fn(&mut Value) {
    move |shard| {
        let voters = (1..)
            .zip(states)
            .map(|(node, state)| json!({ "node": node, "state": state }));
        shard["verdict"] = json!({ "voters": voters.collect::<Vec<_>>(), "factor": 3 });
    }
}

#[test]
fn shard_is_judged_by_its_voters_and_not_by_having_a_leader() {
    let diagnose = |states| diagnose_with(1, &[], |_, _| {}, with_voters(states));
    assert_eq!(
        diagnose(&["storing"; 3]).headline,
        "1 of 2 groups is unavailable."
    );
    let alone = diagnose(&["working"]);
    assert_eq!(
        (alone.severity, &*alone.findings[0].cause),
        (Severity::Warning, "Some groups lack replicas.")
    );
    let electing = |shard: &mut Value| {
        with_voters(&["working"; 3])(shard);
        shard["leader"] = Value::Null;
    };
    assert_eq!(
        diagnose_with(1, &[], |_, _| {}, electing).severity,
        Severity::Ok
    );
}

#[test]
fn repair_is_advised_only_if_the_silent_nodes_would_bring_a_shard_back() {
    let advises = |states| {
        let diagnosis = diagnose_with(1, &[3], |_, _| {}, with_voters(states));
        diagnosis
            .findings
            .iter()
            .any(|finding| finding.remedy.contains("quicraft repair"))
    };
    assert!(advises(&["storing", "down", "down"]));
    assert!(!advises(&["down"; 3]));
}

#[test]
fn repair_is_advised_before_the_links_of_a_lost_majority_have_timed_out() {
    let voters = with_voters(&["behind", "behind", "working"]);
    let diagnosis = diagnose_with(1, &[1, 2], |_, _| {}, voters);
    let repair = Step::Repair {
        nodes: [1, 2].into(),
    };
    assert_eq!(advice_for(&diagnosis, "not responding").if_lost, [repair]);
}

#[test]
fn node_behind_a_broken_link_comes_before_any_step_that_loses_writes() {
    let hide_node_1 = |id, node: &mut Value| node["is_hidden"] = json!(id == 1);
    let await_node_1 = Step::Await { nodes: [1].into() };

    let voters = with_voters(&["behind", "down", "working"]);
    let diagnosis = diagnose_with(1, &[1, 2], hide_node_1, voters);
    let steps = advice_for(&diagnosis, "not responding").if_lost;
    assert_eq!(steps.first(), Some(&await_node_1));

    let change = |id, node: &mut Value| {
        hide_node_1(id, node);
        with_symptom(&[2, 3], "restored")(id, node);
    };
    let diagnosis = diagnose_with(1, &[1], change, with_voters(&["storing"; 3]));
    assert_eq!(advice_for(&diagnosis, "restored").step, await_node_1);
}

#[test]
fn dead_node_and_restored_node_without_a_replica_do_not_wait_for_each_other() {
    let change = |id, node: &mut Value| {
        if id == 2 {
            node["vitals"]["symptoms"] = json!([
                { "reason": "restored", "detail": "", "groups": [] },
                { "reason": "starting", "detail": "", "groups": [] },
            ]);
        }
    };
    let diagnosis = diagnose_with(1, &[3], change, with_voters(&["storing", "down", "down"]));
    let await_node_3 = Step::Await { nodes: [3].into() };
    assert_eq!(advice_for(&diagnosis, "restored").step, await_node_3);
    let steps = advice_for(&diagnosis, "not responding").if_lost;
    assert_eq!(steps.first(), Some(&Step::FinishRestore { on: [2].into() }));
}

#[test]
fn restore_waits_for_a_starting_node_only_until_its_replicas_are_open() {
    let step = |life_of_first| {
        let change = |id, node: &mut Value| {
            with_symptom(&[1], "starting")(id, node);
            with_symptom(&[2, 3], "restored")(id, node);
        };
        let change_shard = |shard: &mut Value| {
            with_voters(&["down", "storing", "storing"])(shard);
            shard["members"][0]["life"] = json!(life_of_first);
        };
        advice_for(&diagnose_with(1, &[], change, change_shard), "restored").step
    };
    assert_eq!(step("dead"), Step::Await { nodes: [1].into() });
    assert_eq!(step("alive"), Step::FinishRestore { on: [2, 3].into() });
}

#[test]
fn restore_does_not_wait_for_a_starting_node_to_open_a_broken_replica() {
    let change = |id, node: &mut Value| {
        with_symptom(&[2, 3], "restored")(id, node);
        if id == 1 {
            node["vitals"]["symptoms"] = json!([
                { "reason": "cannot_open", "detail": "", "groups": ["notes/0"] },
                { "reason": "starting", "detail": "", "groups": [] },
            ]);
        }
    };
    let change_shard = |shard: &mut Value| {
        with_voters(&["down", "storing", "storing"])(shard);
        shard["members"][0]["life"] = json!("dead");
    };
    let advice = advice_for(&diagnose_with(1, &[], change, change_shard), "restored");
    assert_eq!(advice.step, Step::Fix { nodes: [1].into() });
}

#[test]
fn dead_node_is_given_up_without_waiting_for_an_empty_replica_that_needs_the_restore() {
    let change = |id, node: &mut Value| {
        with_symptom(&[1], "starting")(id, node);
        with_symptom(&[2], "restored")(id, node);
    };
    let diagnosis = diagnose_with(1, &[3], change, with_voters(&["down", "storing", "down"]));
    let steps = advice_for(&diagnosis, "not responding").if_lost;
    assert_eq!(steps.first(), Some(&Step::FinishRestore { on: [2].into() }));
}

#[test]
fn repair_is_advised_if_only_a_dead_node_has_the_data_of_a_shard() {
    let steps_if_lost = |life_of_second| {
        let change_shard = |shard: &mut Value| {
            with_voters(&["down"; 3])(shard);
            shard["leader"] = Value::Null;
            shard["members"][1]["life"] = json!(life_of_second);
        };
        let diagnosis = diagnose_with(1, &[3], with_symptom(&[1, 2], "starting"), change_shard);
        advice_for(&diagnosis, "not responding").if_lost
    };
    assert_eq!(steps_if_lost("alive"), [Step::Repair { nodes: [3].into() }]);

    // Node 2 has not opened its replica yet, so it may have the data.
    let await_both = Step::Await {
        nodes: [1, 2].into(),
    };
    assert_eq!(steps_if_lost("dead").first(), Some(&await_both));
}

#[test]
fn repair_is_not_advised_if_an_empty_replica_can_vote_for_a_returning_one() {
    let change = |id, node: &mut Value| {
        with_symptom(&[1], "starting")(id, node);
        node["is_restarting"] = json!(id == 2);
    };
    let diagnosis = diagnose_with(1, &[2, 3], change, with_voters(&["down"; 3]));
    assert_eq!(
        advice_for(&diagnosis, "not responding").if_lost,
        [
            Step::Await { nodes: [2].into() },
            Step::Replace { nodes: [3].into() }
        ]
    );
}

#[test]
fn restore_is_not_finished_for_a_shard_that_has_no_restored_voter() {
    let change = with_symptom(&[4], "restored");
    let diagnosis = diagnose_with(1, &[], change, with_voters(&["storing"; 3]));
    let step = advice_for(&diagnosis, "restored").step;
    assert!(matches!(step, Step::Other { .. }), "{step:?}");
}

#[test]
fn unused_shard_is_only_a_warning() {
    let diagnosis = diagnose_with(
        1,
        &[],
        |_, _| {},
        |shard| {
            with_voters(&["down"; 3])(shard);
            shard["is_unused"] = json!(true);
        },
    );
    assert_eq!(diagnosis.severity, Severity::Warning);
    assert!(
        diagnosis.findings[0]
            .remedy
            .contains("quicraft shards retire")
    );
}

#[test]
fn low_disk_is_critical_only_if_a_group_cannot_commit_without_it() {
    let diagnose = |down| diagnose(5, down, with_symptom(&[1], "low_disk_space"));
    let alone = diagnose(&[]);
    assert_eq!(alone.severity, Severity::Warning);
    assert_eq!(
        alone.headline,
        "All 6 groups are served, but node 1 may run out of disk space."
    );
    let both = diagnose(&[2]);
    assert_eq!(both.headline, "2 of 6 groups refuse new data.");
    let causes: Vec<_> = both
        .findings
        .iter()
        .map(|finding| &*finding.cause)
        .collect();
    assert_eq!(
        causes,
        ["Node 1 is low on disk space.", "Node 2 is not responding."]
    );
}

#[test]
fn credentials_warn_before_they_lock_nodes_out() {
    let diagnose = |seconds_left: u64, is_near: bool, error: Option<&str>| {
        diagnose(5, &[], |_, node| {
            let expiry = json!({ "part": "crl", "seconds_left": seconds_left, "is_near": is_near });
            node["vitals"]["expiries"] = json!([expiry]);
            node["vitals"]["credential_error"] = json!(error);
        })
    };
    assert_eq!(diagnose(900_000, false, None).severity, Severity::Ok);
    let near = diagnose(500_000, true, None);
    assert_eq!(near.severity, Severity::Warning);
    assert!(
        near.findings[0]
            .cause
            .ends_with("4 and 5 expires in 5 days.")
    );
    let expired = diagnose(0, true, Some("the CRL has expired"));
    assert_eq!(
        (expired.severity, expired.findings.len()),
        (Severity::Critical, 1)
    );
    let unreadable = diagnose(900_000, false, Some(&"é".repeat(999)));
    assert!(unreadable.headline.ends_with("may be unable to restart."));
    assert!(unreadable.findings[0].cause.chars().count() < 200);
}

/// Returns the causes for nodes with the given lists. Each list is a CA, a time of issue, and one
/// letter for each revoked certificate. The remaining nodes do not report their lists.
fn causes_of_crls(nodes: &[&[(&str, u64, &str)]]) -> Vec<String> {
    let diagnosis = diagnose(5, &[], |id, node| {
        let list = |&(ca, time, revoked): &(&str, u64, &str)| json!({ "scope_hash": ca, "this_update": time, "revoked": revoked.len(), "revoked_hash": revoked });
        if let Some((_, lists)) = (1..).zip(nodes).find(|(number, _)| *number == id) {
            node["vitals"]["crls"] = lists.iter().map(list).collect();
        }
    });
    let is_warning = diagnosis.severity == Severity::Warning;
    assert_eq!(
        is_warning,
        diagnosis
            .headline
            .ends_with("may accept revoked certificates.")
    );
    diagnosis
        .findings
        .into_iter()
        .map(|finding| finding.cause)
        .collect()
}

#[test]
fn nodes_that_lack_a_revocation_are_named() {
    assert_eq!(
        causes_of_crls(&[&[], &[("a", 1, "")], &[]]),
        ["Nodes 1 and 3 have no revocation list, although node 2 has one."]
    );
    // The first node's list is older, newer but from a restored CA, or as long but different.
    for own in [("a", 1, ""), ("a", 3, ""), ("a", 1, "y")] {
        assert_eq!(
            causes_of_crls(&[&[own], &[("b", 2, "vw"), ("a", 2, "x")]]),
            ["The revocation list of node 1 lacks revocations that node 2 has."]
        );
    }
}

#[test]
fn lists_with_the_same_revocations_are_no_problem() {
    assert!(causes_of_crls(&[&[], &[]]).is_empty());
    assert!(causes_of_crls(&[&[("a", 1, "x")], &[("a", 2, "x"), ("b", 2, "y")]]).is_empty());
}

#[test]
fn broken_link_is_reported_once_and_not_for_a_dead_node() {
    let diagnosis = diagnose(5, &[5], |id, node| match id {
        2 => node["unlinked"] = json!([3, 5]),
        3 => node["unlinked"] = json!([2, 5]),
        _ => {}
    });
    assert_eq!(diagnosis.findings.len(), 2);
    assert_eq!(
        diagnosis.findings[1].cause,
        "There is no link from node 2 to node 3."
    );
}

#[test]
fn wrong_clock_names_its_node_and_explains_no_missing_replica() {
    let change = |id: u64, node: &mut Value| {
        if id == 2 {
            let detail = "20 minutes behind most nodes";
            node["vitals"]["symptoms"] =
                json!([{ "reason": "wrong_clock", "detail": detail, "groups": [] }]);
        }
    };
    let diagnosis = diagnose(1, &[], change);
    assert_eq!(diagnosis.severity, Severity::Warning);
    assert_eq!(
        diagnosis.headline,
        "All 2 groups are served, but node 2 may refuse valid certificates."
    );
    let lagging = diagnose_with(1, &[], change, with_voters(&["working", "down", "working"]));
    let clock = lagging.findings.last().unwrap();
    assert_eq!(
        clock.cause,
        "The clock of node 2 is 20 minutes behind most nodes."
    );
    assert!(clock.groups.is_empty());
}

#[test]
fn certificate_that_is_not_valid_yet_points_to_the_clock() {
    let refusal = quicraft_transport::certs::CertificateRefusal::NotYetValid {
        not_before: 900,
        now: 0,
    };
    let error = format!("{}: {refusal}", "long/path".repeat(20));
    let diagnosis = diagnose(1, &[], |id, node| match id {
        1 => node["vitals"]["credential_error"] = json!("node-1.key cannot be read"),
        2 => node["vitals"]["credential_error"] = json!(error),
        _ => {}
    });
    let [early, other] = &diagnosis.findings[..] else {
        panic!("{diagnosis:?}");
    };
    assert_eq!(
        early.cause,
        "Node 2 cannot load the credential files: a certificate is not valid yet."
    );
    assert!(early.remedy.starts_with("Check the clocks"));
    assert!(other.remedy.starts_with("Correct the files"));
}
