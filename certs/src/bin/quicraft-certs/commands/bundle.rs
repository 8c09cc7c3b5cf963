//! The `bundle` command, which combines several trusted CAs for use during a CA rotation.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::internal::{
    Audience, CertificateFacts, CrlFacts, StagedFiles, is_crl_of, pem_text,
};
use quicraft_certs::{CertificateDer, ClusterName, Serial, Trust, TrustLimits, WallClock};
use rustls_pki_types::CertificateRevocationListDer;

use crate::date::{date, distance};
use crate::failure::Failure;
use crate::folder::{CA_FILE, CRL_FILE, commit, overwrite};
use crate::pem::{certificates, crls, facts};
use crate::report::Report;
use crate::values::cluster_name;

/// Combine several CAs and their CRLs into one directory, so that nodes trust all of them during a
/// CA rotation
#[derive(Debug, Args)]
pub(crate) struct Bundle {
    /// A CA certificate or bundle (repeatable)
    #[arg(long, value_name = "FILE", required = true)]
    ca: Vec<PathBuf>,
    /// A CRL file (repeatable). If you pass any CRL, you must pass a CRL for every CA
    #[arg(long, value_name = "FILE")]
    crl: Vec<PathBuf>,
    /// Output directory for ca.crt and crl.pem, created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The cluster that all CAs must belong to [default: the first CA's cluster]
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: Option<ClusterName>,
    /// Replace existing ca.crt and crl.pem files
    #[arg(long)]
    overwrite: bool,
}

/// A CA to include in the bundle, and the file it came from.
struct Member<'a> {
    der: CertificateDer<'static>,
    facts: CertificateFacts,
    path: &'a Path,
}

impl Member<'_> {
    /// Returns whether this CA has signed one of `lists`.
    fn has_crl_in(&self, lists: &[CertificateRevocationListDer<'_>]) -> bool {
        lists.iter().any(|list| is_crl_of(list, &self.der))
    }
}

impl Bundle {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let members = self.members()?;
        let cluster = self.cluster_of(&members)?;
        expect_dates(&members, &mut report)?;
        let lists = self.lists(&members)?;

        // Re-encode the certificates instead of copying the files, which might also contain a key.
        let ca_text: String = members
            .iter()
            .map(|member| pem_text("CERTIFICATE", &member.der))
            .collect();
        let crl_text: String = lists
            .iter()
            .map(|list| pem_text("X509 CRL", list))
            .collect();

        // Validate the result as a node would when loading it.
        let trust = Trust::from_pem(
            cluster.clone(),
            ca_text.as_bytes(),
            crl_text.as_bytes(),
            TrustLimits::default(),
        )?;
        expect_fresh(&trust, &mut report)?;
        expect_revocations_kept(&self.out.join(CRL_FILE), &members, &lists)?;

        let mut files = StagedFiles::new(overwrite(self.overwrite));
        // Commit the CRLs first, because a node would refuse a new CA that has no CRL yet.
        if !lists.is_empty() {
            files.add(&self.out.join(CRL_FILE), &crl_text, Audience::Everybody)?;
        }
        files.add(&self.out.join(CA_FILE), &ca_text, Audience::Everybody)?;
        for Member { facts, .. } in &members {
            report.line(format!(
                "{}, valid until {}",
                facts.subject,
                date(facts.not_after)
            ));
        }
        report.field("cluster", cluster.as_str());
        report.field("authorities", members.len());
        report.field("crls", lists.len());
        commit(files, &mut report)?;
        report.line(
            "copy these files to every node before any node presents a certificate from a new CA",
        );
        Ok(report)
    }

    /// Reads the CA certificates from all `--ca` files, skipping duplicates.
    fn members(&self) -> Result<Vec<Member<'_>>, Failure> {
        let mut members: Vec<Member<'_>> = Vec::new();
        for path in &self.ca {
            for der in certificates(path)? {
                if members.iter().any(|member| member.der == der) {
                    continue;
                }
                let facts = facts(&der, path)?;
                if facts.authority.is_none() {
                    let what = format!(
                        "contains a certificate that is not a CA ({}); pass only CA certificates \
                         such as ca.crt",
                        facts.subject
                    );
                    return Err(Failure::at("not_a_ca", path, what));
                }
                members.push(Member { der, facts, path });
            }
        }
        Ok(members)
    }

    /// Returns the cluster that the CAs belong to. Fails if they belong to different clusters.
    fn cluster_of(&self, members: &[Member<'_>]) -> Result<ClusterName, Failure> {
        let mut cluster = self.cluster.clone();
        for Member { facts, path, .. } in members {
            let Some(authority) = &facts.authority else {
                continue;
            };
            for name in &authority.permitted_dns {
                let own: ClusterName = name.parse().map_err(|error| {
                    Failure::new("bad_ca", format!("{}: {error}", path.display()))
                })?;
                let wanted = cluster.get_or_insert_with(|| own.clone());
                if *wanted != own {
                    return Err(Failure::new(
                        "wrong_cluster",
                        format!(
                            "the CA in {} belongs to cluster {own}, not {wanted}; all CAs in a \
                             bundle must belong to one cluster",
                            path.display()
                        ),
                    ));
                }
            }
        }
        cluster.ok_or_else(|| Failure::usage("none of the CAs names a cluster; add --cluster NAME"))
    }

    /// Reads the CRLs from all `--crl` files. Fails if a CRL is not signed by any of the CAs in
    /// `members`, or if only some of the CAs have a CRL.
    fn lists(
        &self,
        members: &[Member<'_>],
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, Failure> {
        let present = self.out.join(CRL_FILE);
        // An existing CRL file would not cover a CA that is new to the bundle.
        if self.crl.is_empty() && present.exists() {
            return Err(Failure::at(
                "missing_crl",
                &present,
                "exists, and nodes that use it refuse every CA that has no CRL in it; add one \
                 --crl for each CA, or remove the file if no node uses it",
            ));
        }

        let mut lists = Vec::new();
        for path in &self.crl {
            for list in crls(path)? {
                let issuer = CrlFacts::read(&list)?.issuer;
                if !members.iter().any(|member| is_crl_of(&list, &member.der)) {
                    return Err(Failure::new(
                        "foreign_crl",
                        format!(
                            "the CRL of {issuer} in {} is signed by none of the CAs; add its CA \
                             with --ca, or omit the CRL",
                            path.display()
                        ),
                    ));
                }
                lists.push(list);
            }
        }
        if lists.is_empty() && !self.crl.is_empty() {
            return Err(Failure::new(
                "no_crl",
                "the --crl files contain no CRL; pass files such as crl.pem",
            ));
        }
        if lists.is_empty() {
            return Ok(lists);
        }

        // One CRL can cover two members, namely the old and the renewed certificate of one CA.
        let without_crl = members.iter().find(|member| !member.has_crl_in(&lists));
        if let Some(Member { facts, path, .. }) = without_crl {
            return Err(Failure::new(
                "missing_crl",
                format!(
                    "no --crl was given for {} in {}, so nodes would refuse all its \
                     certificates; create one with `quicraft-certs crl`, or omit all CRLs",
                    facts.subject,
                    path.display()
                ),
            ));
        }
        Ok(lists)
    }
}

/// Fails if replacing the CRL file at `path` with `lists` would make nodes accept a revoked
/// certificate again. The revocations of a CA that is left out of the bundle are no longer needed.
fn expect_revocations_kept(
    path: &Path,
    members: &[Member<'_>],
    lists: &[CertificateRevocationListDer<'static>],
) -> Result<(), Failure> {
    let present = match crls(path) {
        Ok(present) => present,
        Err(failure) if path.is_file() && File::open(path).is_err() => return Err(failure),
        // A file that is missing or damaged has no revocations to keep.
        Err(_) => Vec::new(),
    };

    for Member { der, facts, .. } in members {
        let revoked_before = revoked_by(der, &present);
        let revoked_after = revoked_by(der, lists);
        if let Some(serial) = revoked_before.difference(&revoked_after).next() {
            let what = format!(
                "revokes certificate {serial} of {}, but the new CRL does not; regenerate that \
                 CA's CRL with `quicraft-certs crl --import {}`, or remove the file if the \
                 certificates that only it revokes have expired",
                facts.subject,
                path.display()
            );
            return Err(Failure::at("lost_revocation", path, what));
        }
    }
    Ok(())
}

/// Returns the serial numbers that `authority` revokes in `lists`. Like a node, this uses only the
/// CA's newest CRL: the one that was issued last, or has the higher number if the times are equal.
fn revoked_by(
    authority: &CertificateDer<'_>,
    lists: &[CertificateRevocationListDer<'_>],
) -> BTreeSet<Serial> {
    lists
        .iter()
        .filter(|list| is_crl_of(list, authority))
        .filter_map(|list| CrlFacts::read(list).ok())
        .max_by_key(|crl| (crl.this_update, crl.number))
        .map(|crl| crl.revoked)
        .unwrap_or_default()
}

/// Checks the validity period of each CA. An expired CA is an error, because it can only have been
/// included by mistake. A CA that is not valid yet causes a warning.
fn expect_dates(members: &[Member<'_>], report: &mut Report) -> Result<(), Failure> {
    let now = WallClock::system().now().as_secs();
    for Member { facts, path, .. } in members {
        let subject = &facts.subject;
        if facts.not_after < now {
            return Err(Failure::new(
                "expired_ca",
                format!(
                    "{subject} in {} has expired ({}); leave it out",
                    path.display(),
                    date(facts.not_after)
                ),
            ));
        }
        if facts.not_before > now {
            let first = date(facts.not_before);
            report.warn(format!("{subject} is not valid before {first}"));
        }
    }
    Ok(())
}

/// Checks that no CRL is overdue for an update. An overdue CRL causes a warning during its grace
/// period, and an error afterwards.
fn expect_fresh(trust: &Trust, report: &mut Report) -> Result<(), Failure> {
    let now = WallClock::system().now();
    let Some(stale) = trust.crl_staleness(now) else {
        return Ok(());
    };
    let text = format!(
        "the CRL of {} was due for an update {} ({}); regenerate it with `quicraft-certs crl`",
        stale.issuer,
        distance(now.as_secs(), stale.next_update),
        date(stale.next_update)
    );
    if stale.refusing {
        return Err(Failure::new("stale_crl", text));
    }
    report.warn(text);
    Ok(())
}
