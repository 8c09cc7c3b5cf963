//! Loads and checks the CA that a command uses, and issues node certificates from that CA.

use std::fs::File;
use std::iter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quicraft_certs::internal::{Audience, StagedFiles, pem_text, read_pem};
use quicraft_certs::{
    Authority, AuthorityError, CertificateDer, CertificateRefusal, CertificateRequest, ClusterName,
    IssueOptions, NodeCertificate, NodeId, NodeIdentity, PeerCertificate, PeerRole, Trust,
    TrustLimits,
};
use zeroize::Zeroizing;

use crate::date::{DAY, date, time};
use crate::failure::Failure;
use crate::folder::{
    BUNDLE_ALL, CA_FILE, CRL_FILE, commit, expect_free, folder_of, lacks_ca, overwrite,
};
use crate::found::{Found, Located};
use crate::lists::{Lists, NodeCrl};
use crate::other_cas::OtherCas;
use crate::pem::{certificates, crls, list_text, untrusted};
use crate::record::{Entry, Record};
use crate::refusal::in_words;
use crate::report::Report;
use crate::revocations::Revocations;

/// The default validity period of a node's certificate, in days.
const NODE_DAYS: u64 = 90;

/// The locations of a CA's files.
#[derive(Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// The CA's directory, which contains ca.crt and crl.pem
    #[arg(long, value_name = "DIR")]
    pub(crate) ca: PathBuf,
    /// The CA's private key
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// The file in which the CA records its certificates [default: KEY.record.json next to the key]
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

/// The command-line options that set the validity period and the additional DNS names of a node's
/// certificate.
#[derive(Debug, Default, Args)]
pub(crate) struct LifeArgs {
    /// Validity period in days [default: 90, or that of the certificate being renewed, but only
    /// until the CA expires]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    pub(crate) days: Option<u64>,
    /// The lifetime of the certificate being renewed, which replaces the default of 90 days.
    #[arg(skip)]
    pub(crate) former: Option<Duration>,
    /// An additional DNS name within the cluster, for other tools (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) dns: Vec<String>,
}

/// A loaded CA that is within its validity period, together with its record of issued certificates.
/// The record is locked for as long as this value exists.
pub(crate) struct OpenAuthority {
    pub(crate) authority: Authority,
    pub(crate) folder: PathBuf,
    pub(crate) revocations: Revocations,
    pub(crate) other_cas: OtherCas,
    /// Whether the command has written a CRL with all revocations in the record.
    pub(crate) wrote_crl: bool,
    /// The record as it is on disk.
    saved: Record,
    record_path: PathBuf,
    /// The open lock file. Dropping it lets other commands use the CA's record again.
    _lock: File,
}

/// The source of the key for a new certificate.
pub(crate) enum Key<'a> {
    /// Generate a new key and write it along with the certificate.
    New,
    /// Use the key from a signing request.
    Requested(&'a CertificateRequest),
    /// Use the key from an existing certificate.
    Former(&'a CertificateDer<'a>),
}

impl AuthorityArgs {
    /// Runs `command` with the CA and its locked record.
    ///
    /// Any certificates and revocations that the command imported from its input files are saved
    /// and reported even if it fails, because the next command may not be given those files.
    pub(crate) fn run(
        &self,
        command: impl FnOnce(&mut OpenAuthority, &mut Report) -> Result<(), Failure>,
    ) -> Result<Report, Failure> {
        let mut open = self.open()?;
        let mut report = Report::done();
        let result = command(&mut open, &mut report);
        open.finish(result, report)
    }

    /// Loads the CA, then locks and reads its record of issued certificates.
    fn open(&self) -> Result<OpenAuthority, Failure> {
        let authority = self.load()?;
        let record_path = self.record_path();
        let (record, lock) = Record::open(&record_path, &authority)?;
        Ok(OpenAuthority {
            folder: self.ca.clone(),
            other_cas: OtherCas::next_to(&record, &record_path),
            revocations: Revocations::new(record.clone(), authority.now().as_secs()),
            wrote_crl: false,
            saved: record,
            authority,
            record_path,
            _lock: lock,
        })
    }

    pub(crate) fn record_path(&self) -> PathBuf {
        self.record
            .clone()
            .unwrap_or_else(|| Record::beside(&self.ca_key))
    }

    /// Loads the CA, and fails if it is outside its validity period.
    pub(crate) fn load(&self) -> Result<Authority, Failure> {
        let certificate = self.ca.join(CA_FILE);
        let key = &self.ca_key;
        let shown = certificate.display();
        if !certificate.exists() {
            return Err(Failure::at(
                "no_ca",
                &certificate,
                "is missing; --ca must be the directory created by `quicraft-certs ca init --out`",
            ));
        }
        if !key.exists() {
            return Err(Failure::at(
                "no_ca_key",
                key,
                "is missing; --ca-key must be the file created by `ca init --ca-key`",
            ));
        }

        let authority = Authority::load(&certificate, key).map_err(|error| match error {
            AuthorityError::KeyMismatch => Failure::at(
                "key_mismatch",
                key,
                format!("does not match {shown}; pass this CA's key as --ca-key"),
            ),
            AuthorityError::BadCertificate { detail } => Failure::at(
                "bad_ca",
                &certificate,
                format!(
                    "is not the certificate of a single CA ({detail}); --ca must be the CA's own \
                     directory, not one with a bundle"
                ),
            ),
            AuthorityError::BadKey { detail } => {
                Failure::at("bad_key", key, format!("contains no usable key: {detail}"))
            }
            error => error.into(),
        })?;

        let now = authority.now().as_secs();
        if authority.not_after() < now {
            let last = date(authority.not_after());
            return Err(Failure::new(
                "expired_ca",
                format!(
                    "the CA in {shown} has expired ({last}); create a new one with \
                     `quicraft-certs ca init` and trust both with `quicraft-certs bundle`"
                ),
            ));
        }
        if authority.not_before() > now {
            let first = date(authority.not_before());
            return Err(Failure::new(
                "clock",
                format!(
                    "the CA in {shown} is not valid before {first}, but the local time is {}; \
                     set the clock of this machine",
                    date(now)
                ),
            ));
        }
        Ok(authority)
    }
}

impl OpenAuthority {
    pub(crate) const fn record(&self) -> &Record {
        &self.revocations.record
    }

    /// Saves the record, and describes what changed in it in the command's report or error.
    fn finish(
        mut self,
        result: Result<(), Failure>,
        mut report: Report,
    ) -> Result<Report, Failure> {
        let saved = self.save();
        let changes = self.revocations.changes(self.wrote_crl);
        if let Err(mut failure) = result {
            if saved.is_ok() {
                for change in changes {
                    failure.append(&change);
                }
            }
            return Err(failure);
        }
        saved?;
        for change in changes {
            report.warn(change);
        }
        self.warn_of_revoked_keys(&mut report);
        Ok(report)
    }

    /// Warns about each certificate that stays valid although its key is revoked.
    fn warn_of_revoked_keys(&self, report: &mut Report) {
        let mut warn = |entry: &Entry, reason: &str| {
            report.warn(format!(
                "{entry} is still valid, although {reason}; give the node a new key with \
                 `quicraft-certs renew --new-key`, then run `quicraft-certs revoke --serial {}`",
                entry.serial
            ));
        };
        for entry in self.revocations.spared() {
            warn(
                entry,
                "an older quicraft-certs revoked another certificate for its key",
            );
        }
        let now = self.authority.now().as_secs();
        for entry in &self.record().certificates {
            if entry.is_valid(now)
                && let Some(other) = self.other_cas.revocation_of(&entry.key_hash)
            {
                let path = other.path.display();
                warn(entry, &format!("another CA revoked its key (see {path})"));
            }
        }
    }

    /// Fails unless this CA issues certificates for `cluster`.
    pub(crate) fn expect_cluster(&self, cluster: &ClusterName) -> Result<(), Failure> {
        let own = self.authority.cluster();
        if own == cluster {
            return Ok(());
        }
        Err(Failure::new(
            "wrong_cluster",
            format!(
                "the CA in {} belongs to cluster {own}, not {cluster}; use --cluster {own}, or \
                 pass the CA of {cluster} as --ca",
                self.folder.display()
            ),
        ))
    }

    /// Verifies that this CA issued `certificate`, and returns the node identity in it.
    ///
    /// If another CA issued the certificate, the error message ends with `other_fix`, which
    /// suggests an alternative fix.
    pub(crate) fn issued(
        &self,
        certificate: &CertificateDer<'_>,
        path: &Path,
        other_fix: &str,
    ) -> Result<NodeIdentity, Failure> {
        self.authority
            .issued(certificate)
            .map_err(|error| match error {
                AuthorityError::NotIssuedHere => Failure::at(
                    "not_issued_here",
                    path,
                    format!(
                        "was not issued by this CA; pass the CA that issued it as --ca{other_fix}"
                    ),
                ),
                error => error.into(),
            })
    }

    /// Adds the revocations in this CA's CRLs in `lists` to the record, if it lacks them.
    ///
    /// A record that was restored from a backup lacks the later revocations. A new CRL would omit
    /// them, and a renewal would certify a revoked key again.
    pub(crate) fn import_revocations(&mut self, lists: &Lists, report: &mut Report) {
        let mut imported = 0;
        for list in &lists.own {
            imported += self.revocations.import_list(list);
        }
        if imported > 0 {
            report.warn(format!(
                "imported {imported} revocations from {} that were missing from the record; if the \
                 record is an old backup, pass all nodes' directories to `quicraft-certs refresh` \
                 to recover the newer certificates too",
                lists.path.display()
            ));
        }
        for list in &lists.foreign {
            self.other_cas.apply(list);
        }
    }

    /// Adds the certificates that the record lacks, and applies earlier revocations to them.
    pub(crate) fn import_certificates(&mut self, found: Found) {
        self.revocations.import_certificates(found.own);
        for certificate in found.foreign {
            self.other_cas.add(certificate);
        }
    }

    /// Imports the certificates and `crl.pem` in the CA's directory and in `folders`. Unreadable
    /// files are skipped.
    pub(crate) fn import_from_folders(&mut self, folders: &[&Path], report: &mut Report) {
        let ca_folder = self.folder.clone();
        for folder in iter::once(&ca_folder.as_path()).chain(folders) {
            self.import_certificates(Found::at(folder, &self.authority));
            if let Ok(lists) = Lists::read(&folder.join(CRL_FILE), &self.authority) {
                self.import_revocations(&lists, report);
            }
        }
    }

    /// Fails if any CA of the cluster is known to have revoked the key with the hash `key_hash`.
    /// Such a key may be compromised.
    pub(crate) fn refuse_revoked_key(&self, key_hash: &[u8; 32]) -> Result<(), Failure> {
        let key_hash = hex::encode(key_hash);
        let revoked = if let Some(entry) = self.record().revocation_of(&key_hash) {
            format!("certificate {}", entry.serial)
        } else if let Some(Located { path, entry }) = self.other_cas.revocation_of(&key_hash) {
            format!(
                "certificate {} of another CA (see {})",
                entry.serial,
                path.display()
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(
            "revoked",
            format!(
                "this key was revoked with {revoked}; create a new one with `quicraft-certs node \
                 issue` or `quicraft-certs node csr`"
            ),
        ))
    }

    /// Issues a node certificate and adds it to the CA's record. Then writes it to
    /// `certificate_path`, and the other files that the node needs next to it.
    pub(crate) fn certify(
        &mut self,
        node: NodeId,
        key: &Key<'_>,
        life: &LifeArgs,
        certificate_path: &Path,
        is_overwriting: bool,
        report: &mut Report,
    ) -> Result<NodeCertificate, Failure> {
        let folder = folder_of(certificate_path);
        let key_path = certificate_path.with_extension("key");
        expect_free(certificate_path, is_overwriting)?;
        if matches!(key, Key::New) {
            expect_free(&key_path, is_overwriting)?;
        }
        let lacks_ca = lacks_ca(folder, self.authority.root_pem())?;

        let options = self.options(life, report)?;
        let mut with_new_key = None;
        let certificate = match key {
            Key::New => {
                let issued = self.authority.issue_with(node, &options)?;
                let certificate = issued.certificate().clone();
                with_new_key = Some(issued);
                certificate
            }
            Key::Requested(request) => self.authority.sign(node, request, &options)?,
            Key::Former(certificate) => self.authority.reissue(certificate, &options)?,
        };
        let crl_path = folder.join(CRL_FILE);
        let new_crl = self.crl_for(folder, lacks_ca, report)?;
        let crl_source = match new_crl {
            Some(_) => self.folder.join(CRL_FILE),
            None => crl_path.clone(),
        };
        self.validate_and_record(&certificate, &crl_source)?;

        let replaces_crl = new_crl.is_some() && crl_path.exists();
        let mut files = StagedFiles::new(overwrite(is_overwriting || replaces_crl));
        // Commit the CRL first, so that the node cannot start without it.
        if let Some(text) = &new_crl {
            files.add(&crl_path, text, Audience::Everybody)?;
        }
        if lacks_ca {
            let path = folder.join(CA_FILE);
            files.add(&path, certificate.root_pem(), Audience::Everybody)?;
        }
        // Commit the key before its certificate. After a crash between the two, the certificate
        // remains as a temporary file, which `doctor` reports.
        if let Some(issued) = &with_new_key {
            files.add(&key_path, issued.key_pem(), Audience::Owner)?;
        }
        files.add(
            certificate_path,
            certificate.certificate_pem(),
            Audience::Everybody,
        )?;
        describe(&certificate, report);
        commit(files, report)?;
        Ok(certificate)
    }

    /// Returns the CA's CRL as PEM text, if the node's directory `folder` needs a copy of it. Warns
    /// if the node would accept a revoked certificate, and a copy cannot prevent that.
    fn crl_for(
        &self,
        folder: &Path,
        is_new: bool,
        report: &mut Report,
    ) -> Result<Option<String>, Failure> {
        let source = Lists::read(&self.folder.join(CRL_FILE), &self.authority)?;
        // The validation of the certificate reports an unusable file.
        let Ok(present) = Lists::read(&folder.join(CRL_FILE), &self.authority) else {
            return Ok(None);
        };
        let is_root = self.authority.certificate_pem() == self.authority.root_pem();
        let is_only_ca = is_root && (is_new || certificates(&folder.join(CA_FILE))?.len() == 1);

        match present.compare(&source, is_new, is_only_ca) {
            NodeCrl::Keep => Ok(None),
            NodeCrl::Copy => {
                let lists = crls(&source.path)?;
                let sections = lists.iter().map(|list| pem_text("X509 CRL", list));
                Ok(Some(sections.collect()))
            }
            NodeCrl::Combine => {
                report.warn(format!(
                    "{} lacks revocations that {} has, so the node would accept revoked \
                     certificates; combine the CRLs using {BUNDLE_ALL}",
                    present.path.display(),
                    source.path.display()
                ));
                Ok(None)
            }
        }
    }

    /// Returns the expiry date and the additional DNS names for a new certificate. The expiry date
    /// is never later than the expiry of the CA.
    fn options(&self, life: &LifeArgs, report: &mut Report) -> Result<IssueOptions, Failure> {
        let now = self.authority.now().as_secs();
        let end = self.authority.not_after();
        let lifetime = match (life.days, life.former) {
            (Some(days), _) => days * DAY,
            (None, Some(former)) => former.as_secs(),
            (None, None) => NODE_DAYS * DAY,
        };
        let asked = now.saturating_add(lifetime);

        if asked > end && life.days.is_some() {
            return Err(Failure::new(
                "outlives_ca",
                format!(
                    "the CA expires on {}, before the certificate would; use --days {} or less, \
                     or create a new CA with `quicraft-certs ca init`",
                    date(end),
                    (end - now) / DAY
                ),
            ));
        }
        if asked > end {
            report.warn(format!(
                "the certificate expires with its CA on {}; create a new CA with `quicraft-certs \
                 ca init` before then",
                date(end)
            ));
        }

        let mut options = IssueOptions::default();
        options.not_after = Some(time(asked.min(end)));
        options.extra_dns.clone_from(&life.dns);
        Ok(options)
    }

    /// Checks that a node would accept a new certificate, and adds the certificate to the CA's
    /// record. Call this before writing the certificate anywhere.
    ///
    /// `crl` is the path of the CRL file that the node will use. Revocation is checked only if
    /// that file exists.
    fn validate_and_record(
        &mut self,
        certificate: &NodeCertificate,
        crl: &Path,
    ) -> Result<(), Failure> {
        let lists = if crl.exists() {
            list_text(crl)?
        } else {
            Zeroizing::default()
        };
        let trust = Trust::from_pem(
            self.authority.cluster().clone(),
            certificate.root_pem().as_bytes(),
            &lists,
            TrustLimits::default(),
        )
        .map_err(|error| untrusted(crl, &error))?;
        let chain: Vec<CertificateDer<'_>> = read_pem(certificate.certificate_pem().as_bytes())
            .map_err(|error| Failure::new("bad_pem", error.to_string()))?;
        let own = PeerCertificate::from_chain(&chain)?;

        // Ignore the age of the CRLs. An outdated CRL makes nodes refuse the old certificate too,
        // and a renewal must not have to wait for the next CRL.
        let verdict = own.recheck(PeerRole::Acceptor, &trust, self.authority.now());
        verdict.map_err(|refusal| match refusal {
            CertificateRefusal::UnknownRevocationStatus | CertificateRefusal::ForeignCrl => {
                let what = format!(
                    "has no CRL for this CA, so the node would refuse the new certificate; \
                     create one with `quicraft-certs crl` and combine all CRLs using \
                     {BUNDLE_ALL}, or remove the file if no node uses it"
                );
                Failure::at(refusal.label(), crl, what)
            }
            refusal => {
                let text = format!(
                    "nodes would refuse the new certificate: {}",
                    in_words(&refusal)
                );
                Failure::new(refusal.label(), text)
            }
        })?;
        self.revocations.record.certificates.push(Entry::from(&own));
        self.save()
    }

    /// Writes the CA's record of issued certificates to disk and syncs it, if it has changed.
    pub(crate) fn save(&mut self) -> Result<(), Failure> {
        if *self.record() != self.saved {
            self.record().save(&self.record_path)?;
            self.saved = self.record().clone();
        }
        Ok(())
    }

    /// Warns about each valid certificate that the same node has for another key.
    pub(crate) fn warn_of_others(&self, certificate: &NodeCertificate, report: &mut Report) {
        let node = certificate.identity().node();
        let now = self.authority.now().as_secs();
        let key_hash = hex::encode(certificate.key_hash());
        for entry in self.record().of_node(node.get()) {
            if entry.is_valid(now) && entry.key_hash != key_hash {
                report.warn(format!(
                    "node {node} has another valid certificate, {}, which expires on {}; if its \
                     key is lost, run `quicraft-certs revoke --serial {}`",
                    entry.serial,
                    date(entry.not_after),
                    entry.serial
                ));
            }
        }
    }
}

fn describe(certificate: &NodeCertificate, report: &mut Report) {
    let identity = certificate.identity();
    let node = identity.node();
    let cluster = identity.cluster();
    let serial = certificate.serial();
    let not_after = date(certificate.not_after());
    report.line(format!(
        "node {node} of {cluster}: certificate {serial}, valid until {not_after}"
    ));
    report.field("identity", identity.uri());
    report.field("cluster", cluster.as_str());
    report.field("node", node.get());
    report.field("serial", serial.to_string());
    report.field("not_before", date(certificate.not_before()));
    report.field("not_after", not_after);
    report.field("key_hash", hex::encode(certificate.key_hash()));
}
