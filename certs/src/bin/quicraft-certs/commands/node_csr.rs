//! The `node csr` command, which generates a key on the node and a signing request for it.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::NodeIdentity;
use quicraft_certs::internal::{Audience, NodeRequest, StagedFiles, read_private_key};

use crate::failure::Failure;
use crate::folder::{certificate_file, commit, key_file, overwrite};
use crate::pem::{first_certificate, key_hash};
use crate::report::Report;
use crate::values::NodeArgs;

/// Generate a private key and a signing request to send to the CA. Run this command on the node
#[derive(Debug, Args)]
pub(crate) struct Csr {
    #[command(flatten)]
    node: NodeArgs,
    /// Output directory for node-N.key and node-N.csr, created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Use this key instead of generating one
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Replace existing node-N.key and node-N.csr files. A key that matches node-N.crt is never
    /// replaced
    #[arg(long)]
    overwrite: bool,
}

impl Csr {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let NodeArgs { cluster, id } = &self.node;
        let identity = NodeIdentity::new(cluster.clone(), *id);
        let request = match &self.key {
            None => {
                self.expect_no_key_in_use()?;
                NodeRequest::new(&identity)?
            }
            Some(path) => {
                let pem = read_private_key(path)?;
                let text = str::from_utf8(&pem)
                    .map_err(|_| Failure::at("bad_key", path, "is not UTF-8; save it as UTF-8"))?;
                NodeRequest::with_key(&identity, text)?
            }
        };
        let mut files = StagedFiles::new(overwrite(self.overwrite));
        if self.key.is_none() {
            let path = key_file(&self.out, *id);
            files.add(&path, request.key_pem(), Audience::Owner)?;
        }
        let name = format!("node-{id}.csr");
        let path = self.out.join(&name);
        files.add(&path, request.request_pem(), Audience::Everybody)?;

        let mut report = Report::done();
        report.line(format!("created a signing request for {identity}"));
        report.field("identity", identity.uri());
        report.field("cluster", cluster.as_str());
        report.field("node", id.get());
        report.field("key_hash", hex::encode(request.key_hash()));
        commit(files, &mut report)?;
        report.line(format!(
            "send {} to the CA's machine and run there: quicraft-certs node sign --csr {name} \
             --cluster {cluster} --id {id} --ca DIR --ca-key FILE --out DIR",
            path.display()
        ));
        Ok(report)
    }

    /// Fails if the output directory already holds a key and a matching certificate for this node.
    ///
    /// Such a key is not replaced even with `--overwrite`, because there is no other copy of it and
    /// the node cannot restart without it.
    fn expect_no_key_in_use(&self) -> Result<(), Failure> {
        let key = key_file(&self.out, self.node.id);
        let certificate = certificate_file(&self.out, self.node.id);
        let is_in_use = first_certificate(&certificate)
            .is_ok_and(|(_, facts)| key_hash(&key) == Some(facts.key_hash));
        if !is_in_use {
            return Ok(());
        }
        let what = format!(
            "is the key of {} and will not be replaced; use a different --out for a new key, or \
             add --key {} to reuse this one",
            certificate.display(),
            key.display()
        );
        Err(Failure::at("key_in_use", &key, what))
    }
}
