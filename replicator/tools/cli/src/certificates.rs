//! `replicator certificates`: manages a certificate authority in a folder.

use std::{path::PathBuf, time::Duration};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use replicator_terminal::host;
use replicator_tls::{Authority, Issued, Role, Tls, TlsError};
use serde_json::json;

use super::{Failure, Output, output};

#[derive(Debug, Subcommand)]
pub enum CertificatesCommand {
    /// Create certificates for nodes. NAME is the node's name in its configuration, and `[tls] identity` there gets the
    /// path of the file
    Node(NodeCertificates),
    /// Create certificates for people and programs that operate the cluster. Pass the file to --tls
    Operator(Certificates),
    /// Create certificates for people and programs that use the application
    Client(Certificates),
    /// Create a bearer token from a client's or operator's certificate, for programs that can't present a certificate:
    /// NAME.token
    Token(Token),
    /// Revoke certificates: writes revoked.pem, which takes effect on nodes that have it beside their own certificate
    Revoke(Revoked),
}

#[derive(Debug, Args)]
pub struct Certificates {
    /// The holders' names. NAME.pem gets the certificate, its key, and the authority's certificate. An existing
    /// certificate of that name is renewed
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// How many days the certificates are valid
    #[arg(long, value_name = "N", default_value = "365", value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
    /// The name of the cluster that a new authority is for. Each cluster needs a folder of its own. Default: replicator
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    #[command(flatten)]
    folder: Folder,
}

#[derive(Debug, Args)]
pub struct NodeCertificates {
    /// Host names and IP addresses of the nodes. Only needed for clients other than replicator's own, which compare
    /// them with the address that they connect to
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    address: Vec<String>,
    #[command(flatten)]
    certificates: Certificates,
}

#[derive(Debug, Args)]
pub struct Token {
    /// The holder of the certificate in DIR/NAME.pem. Revoking that certificate revokes the token
    #[arg(value_name = "NAME")]
    name: String,
    /// How many days the token is valid; never longer than the certificate
    #[arg(long, value_name = "N", default_value = "365", value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
    #[command(flatten)]
    folder: Folder,
}

#[derive(Debug, Args)]
pub struct Revoked {
    /// The holders' names. All certificates ever made for a name are revoked, and NAME.pem is deleted
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    folder: Folder,
}

#[derive(Debug, Args)]
struct Folder {
    /// The folder with the authority's key, created if it doesn't exist. Whoever has that key can admit anybody: keep
    /// it off the nodes
    #[arg(long, value_name = "DIR", default_value = "certificates")]
    dir: PathBuf,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(command: CertificatesCommand) -> Result<(), Failure> {
    match command {
        CertificatesCommand::Node(node) => issue(&node.certificates, Role::Node, &node.address),
        CertificatesCommand::Operator(certificates) => issue(&certificates, Role::Operator, &[]),
        CertificatesCommand::Client(certificates) => issue(&certificates, Role::Client, &[]),
        CertificatesCommand::Token(token) => make_token(&token),
        CertificatesCommand::Revoke(revoked) => revoke(&revoked),
    }
}

fn issue(certificates: &Certificates, role: Role, addresses: &[String]) -> Result<(), Failure> {
    let Certificates { names, days, cluster, folder } = certificates;
    let addresses = addresses.iter().filter(|address| !address.trim().is_empty()).map(|address| host(address));
    let addresses = &addresses.collect::<Result<Vec<String>, _>>().map_err(Failure::Usage)?;
    let new = !Authority::is_in(&folder.dir);
    let authority = match new {
        true => Authority::make(&folder.dir, cluster.as_deref().unwrap_or("replicator")),
        false => Authority::open(&folder.dir),
    };
    let authority = authority.context("can't use the authority")?;
    if cluster.as_ref().is_some_and(|cluster| *cluster != authority.cluster) {
        let what = format!("{} is for the cluster {:?}; use another --dir", folder.dir.display(), authority.cluster);
        return Err(Failure::Usage(what));
    }
    let issue = |name: &String| authority.issue(name, role, addresses, *days);
    let issued = names.iter().map(issue).collect::<Result<Vec<Issued>, _>>().context("can't make a certificate")?;
    let json = issued.iter().map(|Issued { file, subject, renewed }| {
        let (file, until) = (file.display().to_string(), subject.until());
        json!({ "file": file, "name": subject.name, "role": role.as_str(), "until": until, "renewed": renewed })
    });
    let file = folder.dir.join("authority.pem").display().to_string();
    let json = json!({ "authority": file, "new_authority": new, "certificates": json.collect::<Vec<_>>() });
    output::print(folder.output.output, json, || {
        let dir = folder.dir.display();
        let key =
            format!("{dir} has a new authority: its authority.key lets anybody into the cluster, so keep it safe\n");
        let made = issued.iter().map(|Issued { file, subject, renewed }| {
            let how = if *renewed { "renewed" } else { "made" };
            format!("{} {how} for {subject}, until {}\n", file.display(), subject.until())
        });
        new.then_some(key).into_iter().chain(made).collect()
    })
}

fn make_token(Token { name, days, folder }: &Token) -> Result<(), Failure> {
    let made = || {
        let tls = Tls::read(&folder.dir.join(format!("{name}.pem")))?;
        let (token, subject) = tls.token(Duration::from_hours(24) * *days)?;
        let file = folder.dir.join(format!("{name}.token"));
        replicator_tls::write_secret(&file, &token)?;
        Ok::<_, TlsError>((file, subject))
    };
    let (file, subject) = made().context("can't make a token")?;
    let (file, until) = (file.display().to_string(), subject.until());
    let json = json!({ "file": file, "name": subject.name, "role": subject.role.map(Role::as_str), "until": until });
    output::print(folder.output.output, json, || {
        format!("{file} made for {subject}, until {until}: send it as `authorization: Bearer TOKEN`")
    })
}

fn revoke(revoked: &Revoked) -> Result<(), Failure> {
    let Revoked { names, folder } = revoked;
    let authority = Authority::open(&folder.dir).context("can't use the authority")?;
    let mut list = PathBuf::new();
    for name in names {
        list = authority.revoke(name).with_context(|| format!("can't take back {name}'s certificate"))?;
    }
    let list = list.display().to_string();
    output::print(folder.output.output, json!({ "revoked": names, "list": list }), || {
        format!("{} loses all access to the nodes that have {list} beside their own certificate", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

    use super::*;

    #[test]
    fn folders_may_have_any_name() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(OsStr::from_bytes(b"M\xfcller"));
        let folder = || Folder { dir: dir.clone(), output: Output { output: output::Format::Json } };
        let (names, name) = (vec!["ann".to_owned()], "ann".to_owned());
        let certificates = Certificates { names: names.clone(), days: 1, cluster: None, folder: folder() };
        run(CertificatesCommand::Client(certificates)).unwrap();
        run(CertificatesCommand::Token(Token { name, days: 1, folder: folder() })).unwrap();
        run(CertificatesCommand::Revoke(Revoked { names, folder: folder() })).unwrap();
    }
}
