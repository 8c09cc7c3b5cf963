//! The `doctor` command, which loads a directory as a node would and reports problems and fixes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use quicraft_certs::internal::{CRL_NOTICE, CertificateFacts, CrlFacts, StagedFiles, is_crl_of};
use quicraft_certs::{
    CertificateDer, CertificateRefusal, ClusterName, CredentialError, CredentialFiles,
    CredentialPart, CredentialSettings, Credentials, InvalidTrust, NodeId, PeerCertificate,
    WallClock,
};
use rustls_pki_types::CertificateRevocationListDer;
use serde_json::json;

use crate::date::{CLOCK_SKEW, DAY, date, distance};
use crate::failure::{Failure, explain};
use crate::folder::{CA_FILE, CRL_FILE, SECRET_FILE, certificate_file};
use crate::pem::{certificates, crls, facts, key_hash};
use crate::refusal::in_words;
use crate::report::Report;
use crate::values::{cluster_name, node_id};

/// `doctor` warns about a trusted CA that expires within this many seconds (half a year).
///
/// The warning comes early because every node must trust the new CA before any node can use a
/// certificate from it.
const CA_NOTICE: u64 = 180 * DAY;

/// The fix for an intermediate CA that expires.
const NEW_CHAIN: &str = "renew the intermediate CA, then install a certificate with the new chain";

/// The fix for files that `quicraft-certs` cannot produce, because they come from another PKI.
const ASK_ISSUER: &str = "correct the files, or get new ones from their CA";

/// Check a node's certificate directory and suggest fixes. Exits with 1 if the node would not start
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// The directory with ca.crt, node-N.crt and node-N.key (or tls.crt and tls.key), and
    /// optionally crl.pem
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Check only this node [default: every node in the directory]
    #[arg(long, value_name = "N", value_parser = node_id)]
    id: Option<NodeId>,
    /// The cluster that the certificates must belong to
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: Option<ClusterName>,
    /// Accept a key file that other users can read, as the node setting of the same name does. This
    /// is needed for a Kubernetes Secret with fsGroup
    #[arg(long)]
    allow_insecure_key_permissions: bool,
}

impl Doctor {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        if !self.folder.is_dir() {
            let what = "is not a directory; pass the directory that contains ca.crt and node-N.crt";
            return Err(Failure::at("no_folder", &self.folder, what));
        }
        let names = file_names(&self.folder).map_err(|error| {
            Failure::at("read", &self.folder, format!("cannot be read: {error}"))
        })?;
        let nodes = self.nodes_to_check(&names);

        let inspection = Inspection::read(&self);
        let mut findings = Findings::default();
        let mut report = Report::done();
        inspection.check_directory(&names, &mut findings);
        let is_ambiguous = inspection.check_choice(&mut findings);
        inspection.check_authorities(&mut findings);
        inspection.check_crls(&mut findings);
        inspection.check_clock(&mut findings);
        if nodes.is_empty() {
            self.explain_missing_node(&mut findings);
        }
        for node in &nodes {
            inspection.check_node(*node, &mut findings, &mut report);
        }

        let mut errors = 0_usize;
        let mut listed = Vec::new();
        for Finding {
            severity,
            what,
            remedy,
        } in findings.list
        {
            if severity == Severity::Error {
                errors += 1;
            }
            let level = severity.label();
            report.line(format!("{level}: {what}; fix: {remedy}"));
            listed.push(json!({"level": level, "what": what, "type": remedy}));
        }
        let ids: Vec<u64> = nodes.iter().map(|node| node.get()).collect();
        report.field("nodes", ids);
        report.field("errors", errors);
        report.field("findings", listed);
        if errors > 0 {
            report.mark_failed();
        } else if is_ambiguous {
            report.line("a node can start with this directory only if it names its files");
        } else {
            report.line("a node can start with this directory");
        }
        Ok(report)
    }

    /// Returns the node given by `--id`, or else every node with a certificate or key in the
    /// directory, whose files are `names`.
    fn nodes_to_check(&self, names: &BTreeSet<String>) -> BTreeSet<NodeId> {
        if let Some(node) = self.id {
            return BTreeSet::from([node]);
        }

        let mut nodes: BTreeSet<NodeId> = names.iter().filter_map(|name| node_of(name)).collect();
        if let Ok(node) = node_in(&self.folder.join(SECRET_FILE)) {
            nodes.insert(node);
        }
        nodes
    }

    /// Reports that the directory has no node certificate, or why its `tls.crt` is not one.
    fn explain_missing_node(&self, findings: &mut Findings) {
        let secret = self.folder.join(SECRET_FILE);
        if secret.exists()
            && let Err(failure) = node_in(&secret)
        {
            findings.error(failure.to_string(), ASK_ISSUER);
            return;
        }
        findings.error(
            "the directory contains no node certificate (node-N.crt)",
            format!(
                "quicraft-certs node issue --cluster NAME --id N --ca DIR --ca-key FILE --out {}",
                self.folder.display()
            ),
        );
    }
}

/// Returns the names in a directory, except those that are not valid Unicode.
fn file_names(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        if let Ok(name) = entry?.file_name().into_string() {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Extracts the node ID from a file name such as `node-7.crt`.
fn node_of(name: &str) -> Option<NodeId> {
    let (id, extension) = name.strip_prefix("node-")?.rsplit_once('.')?;
    match extension {
        "crt" | "key" => id.parse().ok(),
        _ => None,
    }
}

/// Returns the ID of the node whose certificate is in the file at `path`.
fn node_in(path: &Path) -> Result<NodeId, Failure> {
    let certificate = PeerCertificate::from_chain(&certificates(path)?).map_err(|refusal| {
        let what = format!("is not a node's certificate: {}", in_words(&refusal));
        Failure::at(refusal.label(), path, what)
    })?;
    Ok(certificate.identity().node())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// The command fails.
    Error,
    /// The command still succeeds.
    Warning,
}

impl Severity {
    const fn label(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

/// A problem, with a suggested fix.
struct Finding {
    severity: Severity,
    what: String,
    remedy: String,
}

/// The problems, in the order in which they were found.
#[derive(Default)]
struct Findings {
    list: Vec<Finding>,
}

impl Findings {
    fn error(&mut self, what: impl Into<String>, remedy: impl Into<String>) {
        self.list.push(Finding {
            severity: Severity::Error,
            what: what.into(),
            remedy: remedy.into(),
        });
    }

    fn warning(&mut self, what: impl Into<String>, remedy: impl Into<String>) {
        self.list.push(Finding {
            severity: Severity::Warning,
            what: what.into(),
            remedy: remedy.into(),
        });
    }
}

/// The directory that `doctor` is checking, with the CAs and CRLs found in it. Unreadable files are
/// skipped, because they are reported later when the node's credentials are loaded.
struct Inspection<'a> {
    doctor: &'a Doctor,
    now: u64,
    bundle: PathBuf,
    crl: PathBuf,
    authorities: Vec<(CertificateFacts, CertificateDer<'static>)>,
    lists: Vec<CertificateRevocationListDer<'static>>,
}

impl<'a> Inspection<'a> {
    fn read(doctor: &'a Doctor) -> Self {
        let bundle = doctor.folder.join(CA_FILE);
        let mut authorities = Vec::new();
        for der in certificates(&bundle).unwrap_or_default() {
            if let Ok(facts) = facts(&der, &bundle) {
                authorities.push((facts, der));
            }
        }

        let crl = doctor.folder.join(CRL_FILE);
        Self {
            doctor,
            now: WallClock::system().now().as_secs(),
            lists: crls(&crl).unwrap_or_default(),
            authorities,
            bundle,
            crl,
        }
    }

    /// Reports files that do not belong in the directory, such as the CA's private key. Also
    /// reports an error if other users can write to the directory.
    fn check_directory(&self, names: &BTreeSet<String>, findings: &mut Findings) {
        let folder = &self.doctor.folder;
        #[cfg(unix)]
        if let Ok(metadata) = fs::metadata(folder) {
            use std::os::unix::fs::MetadataExt;
            let mode = metadata.mode() & 0o777;
            let folder = folder.display();
            // The sticky bit, as set on a mounted Secret, prevents users from replacing each
            // other's files.
            let is_sticky = metadata.mode() & 0o1000 != 0;
            let is_writable_by_others = mode & 0o022 != 0;
            if is_writable_by_others && !is_sticky {
                findings.error(
                    format!(
                        "{folder} has mode {mode:03o}, so other users can replace the files in it"
                    ),
                    format!("chmod go-w {folder}"),
                );
            }
        }
        for name in names {
            let path = folder.join(name);
            let shown = path.display();
            if let Some(staged) = name.strip_suffix(StagedFiles::SUFFIX) {
                let target = match staged.rsplit_once('.') {
                    Some((target, _random_part)) => target,
                    None => staged,
                };
                findings.warning(
                    format!("{shown} was left by a command that did not finish"),
                    format!(
                        "if a key does not match its certificate, mv {shown} {}; otherwise rm it",
                        folder.join(target).display()
                    ),
                );
            }
            if name.ends_with(".key")
                && let Some(hash) = key_hash(&path)
                && self.authorities.iter().any(|(ca, _)| ca.key_hash == hash)
            {
                findings.error(
                    format!(
                        "{shown} is the CA's private key, which lets anyone who has it issue \
                         node certificates"
                    ),
                    format!("mv {shown} to a machine that is not a node"),
                );
            }
        }
    }

    /// Warns, and returns `true`, if a node that is given only the directory could not tell which
    /// certificate is its own. That is not an error, because an application can also specify the
    /// path of each file.
    fn check_choice(&self, findings: &mut Findings) -> bool {
        match CredentialFiles::in_directory(&self.doctor.folder) {
            Err(CredentialError::NotOneCertificate { directory, found }) if found.len() > 1 => {
                findings.warning(
                    format!(
                        "{directory} has several node certificates ({}), so a node that is given only \
                         this directory does not start",
                        found.join(", ")
                    ),
                    "keep one certificate and its key, unless your program names its files",
                );
                true
            }
            Ok(_) | Err(_) => false,
        }
    }

    fn check_authorities(&self, findings: &mut Findings) {
        let bundle = self.bundle.display();
        if !self.bundle.exists() {
            findings.error(
                format!("{bundle} is missing"),
                format!("cp DIR/{CA_FILE} {bundle}"),
            );
        }
        for (authority, _) in &self.authorities {
            let subject = &authority.subject;
            let not_after = authority.not_after;
            let end = date(not_after);
            if not_after < self.now {
                findings.warning(
                    format!("the CA {subject} has expired ({end})"),
                    "quicraft-certs bundle, omitting this CA",
                );
            } else if not_after < self.now.saturating_add(CA_NOTICE) {
                let away = distance(self.now, not_after);
                findings.warning(
                    format!(
                        "the CA {subject} expires {away} ({end}), which invalidates all its \
                         certificates"
                    ),
                    "quicraft-certs ca init for a new CA, then quicraft-certs bundle with both",
                );
            }
        }
    }

    /// Warns about each CA that has no CRL although the directory uses CRLs. The node would refuse
    /// all certificates from such a CA.
    ///
    /// The check is skipped if there is only one CA. If that CA has no CRL, the node refuses even
    /// its own certificate, so loading its credentials already reports the problem.
    fn check_crls(&self, findings: &mut Findings) {
        if self.authorities.len() == 1 || self.lists.is_empty() {
            return;
        }
        for (authority, der) in &self.authorities {
            let has_list = self.lists.iter().any(|list| is_crl_of(list, der));
            let has_expired = authority.not_after < self.now;
            if !has_expired && !has_list {
                findings.warning(
                    format!(
                        "{} has no CRL for the CA {}, so the node refuses all certificates from \
                         that CA",
                        self.crl.display(),
                        authority.subject
                    ),
                    self.new_lists(),
                );
            }
        }
    }

    /// Reports that the local clock is behind if a CRL appears to have been issued in the future.
    ///
    /// Certificate dates are not used here, because certificates are backdated. Their dates are
    /// checked when the credentials are loaded.
    fn check_clock(&self, findings: &mut Findings) {
        let last_issued = self
            .lists
            .iter()
            .filter_map(|list| CrlFacts::read(list).ok())
            .map(|list| list.this_update)
            .max()
            .unwrap_or(0);
        if last_issued > self.now.saturating_add(CLOCK_SKEW) {
            findings.error(
                format!(
                    "the local time is {}, but {} was issued on {}, so the clock is behind",
                    date(self.now),
                    self.crl.display(),
                    date(last_issued)
                ),
                "check `date`, and set the clock of this machine",
            );
        }
    }

    /// Loads the node's credentials and reports any error. Also warns if the certificate or a CRL
    /// is due to be replaced.
    fn check_node(&self, node: NodeId, findings: &mut Findings, report: &mut Report) {
        let certificate = self.certificate(node);
        let files = CredentialFiles::new(
            &self.bundle,
            &certificate,
            certificate.with_extension("key"),
        )
        .allow_insecure_key_permissions(self.doctor.allow_insecure_key_permissions);
        let mut settings = CredentialSettings::default();
        settings.expected_cluster.clone_from(&self.doctor.cluster);
        settings.expected_node = Some(node);
        let credentials = match Credentials::load(&files, &settings) {
            Ok(credentials) => credentials,
            Err(error) => {
                let (what, remedy) = self.remedy(node, &error);
                findings.error(format!("node {node}: {what}"), remedy);
                return;
            }
        };

        let expiries = credentials.expiries();
        let end = expiries
            .iter()
            .filter(|expiry| expiry.part != CredentialPart::Crl)
            .fold(credentials.not_after(), |end, expiry| end.min(expiry.at));
        report.line(format!(
            "{}: valid until {}",
            credentials.identity(),
            date(end)
        ));
        if self.now >= credentials.renewal_due() {
            let ends_with_intermediate = expiries
                .iter()
                .any(|expiry| expiry.part == CredentialPart::Intermediate);
            let (part, remedy) = if ends_with_intermediate {
                ("the certificate's intermediate CA", NEW_CHAIN.to_owned())
            } else {
                ("the certificate", self.renew(node))
            };
            let end = credentials.not_after();
            let away = distance(self.now, end);
            findings.warning(
                format!("node {node}: {part} expires {away} ({})", date(end)),
                remedy,
            );
        }
        if let Some(next_update) = credentials.trust().crl_next_update()
            && self.now.saturating_add(CRL_NOTICE.as_secs()) >= next_update
        {
            findings.warning(
                format!(
                    "the next update of {} is due {} ({}); a day after that, nodes refuse all \
                     peers",
                    self.crl.display(),
                    distance(self.now, next_update),
                    date(next_update)
                ),
                self.new_lists(),
            );
        }
    }

    /// Returns a description of `error` and a suggested fix.
    fn remedy(&self, node: NodeId, error: &CredentialError) -> (String, String) {
        let folder = self.doctor.folder.display();
        let issue = format!(
            "quicraft-certs node issue --cluster NAME --id {node} --ca DIR --ca-key FILE --out \
             {folder} --overwrite"
        );
        let remedy = match error {
            CredentialError::ExposedKey { file, .. } => format!("chmod 600 {file}"),
            CredentialError::EncryptedKey { file } => {
                format!(
                    "openssl pkey -in {file} -out {file}.new, then replace the key file with the \
                     result"
                )
            }
            CredentialError::Refused { file, refusal, .. } => {
                let remedy = match refusal {
                    CertificateRefusal::NotYetValid { .. } => {
                        "check `date`, and set the clock of this machine".to_owned()
                    }
                    _ if self.has_other_pki() => ASK_ISSUER.to_owned(),
                    CertificateRefusal::Expired { .. } => self.renew(node),
                    CertificateRefusal::StaleCrl { .. }
                    | CertificateRefusal::UnknownRevocationStatus
                    | CertificateRefusal::ForeignCrl => self.new_lists(),
                    CertificateRefusal::UnknownIssuer => self.new_bundle(self.trusted() + 1),
                    _ => issue,
                };
                let words = in_words(refusal);
                return (format!("peers would refuse {file}: {words}"), remedy);
            }
            CredentialError::OtherCluster { found, .. } => format!(
                "quicraft-certs doctor {folder} --cluster {found}, or install the correct files"
            ),
            // A bundle would only copy the unusable CRL.
            CredentialError::Trust {
                problem: InvalidTrust::Crl { .. },
                ..
            } => self.new_lists(),
            _ if self.has_other_pki() => ASK_ISSUER.to_owned(),
            CredentialError::Trust { .. } => self.new_bundle(self.trusted()),
            _ => issue,
        };
        (explain(error), remedy)
    }

    /// Returns whether the directory trusts only CAs that `quicraft-certs` has not created. Its own
    /// CAs are constrained to the name of one cluster.
    fn has_other_pki(&self) -> bool {
        let is_own = |facts: &CertificateFacts| {
            let constraints = facts.authority.as_ref();
            constraints.is_none_or(|constraints| constraints.permitted_dns.len() == 1)
        };
        !self.authorities.is_empty() && !self.authorities.iter().any(|(facts, _)| is_own(facts))
    }

    /// Returns the number of trusted CAs in the directory, or 1 if the bundle is unreadable.
    fn trusted(&self) -> usize {
        self.authorities.len().max(1)
    }

    /// Returns a suggested command line that rewrites the CA bundle. `authorities` is the number of
    /// CAs to include. If the directory uses CRLs, the command also takes one CRL for each CA.
    fn new_bundle(&self, authorities: usize) -> String {
        let each = if self.crl.exists() {
            " --ca FILE --crl FILE"
        } else {
            " --ca FILE"
        };
        format!(
            "quicraft-certs bundle{} --out {} --overwrite",
            each.repeat(authorities),
            self.doctor.folder.display()
        )
    }

    /// Returns a suggested command line that regenerates the CRLs in the directory. If there are
    /// several CAs, the suggestion also bundles their CRLs, so that the CRL of one CA does not
    /// overwrite the others.
    fn new_lists(&self) -> String {
        if self.has_other_pki() {
            let file = self.crl.display();
            return format!("put a new CRL from each CA of the chain into {file}");
        }
        let make = "quicraft-certs crl --ca DIR --ca-key FILE";
        match self.trusted() {
            1 => make.to_owned(),
            several => format!("{make}, for each CA; then {}", self.new_bundle(several)),
        }
    }

    fn renew(&self, node: NodeId) -> String {
        if self.has_other_pki() {
            return "get a new certificate from its CA".to_owned();
        }
        format!(
            "quicraft-certs renew --cert {} --ca DIR --ca-key FILE --overwrite",
            self.certificate(node).display()
        )
    }

    /// Returns the path of a node's certificate: `node-N.crt`, or `tls.crt` if only that exists.
    fn certificate(&self, node: NodeId) -> PathBuf {
        let folder = &self.doctor.folder;
        let usual = certificate_file(folder, node);
        let secret = folder.join(SECRET_FILE);
        if !usual.exists() && secret.exists() {
            secret
        } else {
            usual
        }
    }
}
