//! Tests certificates and keys as `openssl` writes them, and as people combine them.

use std::process::Command;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::*;

/// Makes a root, an intermediate CA, `key.pem`, its certificate `leaf.pem`, and `chain.pem`.
/// `issue` makes the last two again, with extensions.
const SETUP: &str = r#"
    set -e
    new_key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:${2:-P-256} -out $1; }
    sign() {
        printf '[req]\ndistinguished_name = name\n[name]\n' >request.cnf
        printf "$3\n" >extensions
        openssl req -new -config request.cnf -key $1 -subj /CN=$1 |
            openssl x509 -req -set_serial 1 -extfile extensions $2
    }
    issue() {
        sign key.pem "-CA mid.pem -CAkey mid.key -days 90" "${1:-subjectAltName=DNS:a}" >leaf.pem
        cat leaf.pem mid.pem >chain.pem
    }
    new_key root.key; new_key mid.key; new_key key.pem
    sign root.key "-signkey root.key -days 400" basicConstraints=CA:TRUE >root.pem
    sign mid.key "-CA root.pem -CAkey root.key -days 300" basicConstraints=CA:TRUE >mid.pem
    issue
"#;

fn files(change: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    let output =
        shell.current_dir(&dir).arg("-c").arg(format!("{SETUP}{change}")).output().unwrap();
    assert!(output.status.success(), "{change}: {}", String::from_utf8_lossy(&output.stderr));
    dir
}

fn for_clients(dir: &TempDir) -> Result<ClientTls, FileError> {
    let (certificate, key) = (dir.path().join("chain.pem"), dir.path().join("key.pem"));
    ClientTls::new(&ListenTls { certificate, key })
}

fn for_nodes(dir: &TempDir) -> Result<NodeTls, FileError> {
    let [ca, certificate, key] = ["root.pem", "chain.pem", "key.pem"].map(|n| dir.path().join(n));
    NodeTls::with_files(&ClusterTls { ca, certificate, key }, false)
}

fn warnings(status: &ChainStatus, in_days: u64) -> String {
    let now = SystemTime::now() + Duration::from_secs(in_days * 24 * 60 * 60);
    status.warnings(now).iter().map(|warning| format!("{warning}\n")).collect()
}

/// A node verifies its own chain. So without a warning, no certificate was lost.
#[test]
fn usual_forms_of_files_are_read() {
    for change in [
        r"for f in chain key root; do (printf '\357\273\277'; cat $f.pem) >new; mv new $f.pem; done",
        r#"printf %s%s "$(cat leaf.pem)" "$(cat mid.pem)" >chain.pem"#,
        "for f in leaf mid; do openssl x509 -in $f.pem -addtrust serverAuth; done >chain.pem",
        "openssl x509 -in root.pem -addtrust serverAuth -addreject codeSigning >new; mv new root.pem",
        "cat key.pem >>chain.pem; cp chain.pem key.pem",
        "openssl ecparam -genkey -name secp384r1 >key.pem; issue",
        "issue extendedKeyUsage=critical,serverAuth,clientAuth",
    ] {
        let dir = files(change);
        let statuses =
            [for_clients(&dir).unwrap().status(), for_nodes(&dir).unwrap().status().unwrap()];
        assert_eq!(statuses.map(|status| warnings(&status, 0)), ["", ""], "{change}");
    }
}

#[test]
fn unusable_file_is_refused_with_the_cause() {
    for (change, cause) in [
        ("new_key key.pem", "key.pem does not match the certificate"),
        ("cat mid.pem leaf.pem >chain.pem", "chain.pem has the key's certificate at position 2"),
        ("new_key key.pem P-521; issue", "chain.pem is for a key of ECDSA P-521"),
        ("openssl genrsa -out key.pem 1024; issue", "is for a key of RSA with 1024 bits"),
        ("openssl pkey -in mid.key -aes128 -passout pass:abcd >key.pem", "with a passphrase"),
        ("openssl ec -in mid.key -aes128 -passout pass:abcd >key.pem", "with a passphrase"),
        ("cp leaf.pem key.pem", "it has the section CERTIFICATE"),
        ("openssl x509 -in leaf.pem -outform DER >chain.pem", "it is binary"),
        ("openssl crl2pkcs7 -nocrl -certfile leaf.pem >chain.pem", "openssl pkcs7 -print_certs"),
        ("openssl base64 -in leaf.pem >chain.pem", "it is Base64-encoded a second time"),
        (": >key.pem", "it is empty"),
        ("(cat leaf.pem; sed '$d' mid.pem) >chain.pem", "certificate 2 lacks its line -----END"),
        ("sed 3d leaf.pem >chain.pem", "certificate 1 is incomplete"),
    ] {
        let dir = files(change);
        for error in [for_clients(&dir).err(), for_nodes(&dir).err()] {
            let error = error.expect(change).to_string();
            assert!(error.contains(cause), "{change}: {error}");
        }
    }
}

/// Newer versions of `openssl` do not write this version. The node checks no signature of its own
/// certificate for clients, so the test can cut the field out.
#[test]
fn certificate_of_version_1_is_refused_with_the_cause() {
    use base64::Engine as _;

    let dir = files("");
    let path = dir.path().join("chain.pem");
    let mut der = PemFile::new("", &path).certificates().unwrap()[0].to_vec();
    let version = der.windows(5).position(|bytes| bytes == [0xA0, 3, 2, 1, 2]).unwrap();
    // The serial number takes the place of the version, so that all lengths remain right.
    der[version..version + 8].copy_from_slice(&[2, 6, 1, 1, 1, 1, 1, 1]);
    let digits = base64::engine::general_purpose::STANDARD.encode(der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{digits}\n-----END CERTIFICATE-----\n");
    std::fs::write(path, pem).unwrap();
    let error = for_clients(&dir).err().unwrap().to_string();
    assert!(error.contains("chain.pem has a certificate of X.509 version 1"), "{error}");
}

#[test]
fn distrusted_ca_admits_no_node() {
    let dir = files("openssl x509 -in root.pem -addreject clientAuth >new; mv new root.pem");
    assert_eq!(for_nodes(&dir).err().unwrap().setting, "cluster.tls.ca");
}

#[test]
fn only_plain_keys_and_certificates_are_keys_for_tokens() {
    let keys_of = |command: &str| {
        let dir = files(&format!("{command} >found.pem"));
        public_keys_in(&std::fs::read(dir.path().join("found.pem")).unwrap())
    };
    assert_eq!(keys_of("cat leaf.pem").unwrap()[0]["crv"], "P-256");
    assert_eq!(
        keys_of("openssl genrsa 2048 | openssl rsa -RSAPublicKey_out").unwrap()[0]["e"],
        "AQAB"
    );
    for command in ["openssl dsaparam 1024", "openssl x509 -in leaf.pem -addreject serverAuth"] {
        assert!(keys_of(command).is_err(), "{command}");
    }
}

#[test]
fn key_in_place_of_its_path_is_not_repeated() {
    let key = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----";
    let error = PemFile::new("listen.tls.key", key.as_ref()).private_key().unwrap_err();
    assert_eq!(error.problem, "must be the path of a file, not its content");
}

#[test]
fn certificate_that_other_nodes_would_refuse_is_an_error() {
    for (change, cause) in [
        ("issue extendedKeyUsage=serverAuth", "lacks the extended key usage clientAuth"),
        ("issue extendedKeyUsage=clientAuth", "lacks the extended key usage serverAuth"),
        ("issue basicConstraints=CA:TRUE", "is the certificate of a CA"),
        ("cp leaf.pem chain.pem", "is not issued by a CA in cluster.tls.ca"),
    ] {
        let error = for_nodes(&files(change)).err().expect(change).to_string();
        assert!(error.contains(cause), "{change}: {error}");
    }
}

#[test]
fn each_certificate_of_the_chain_can_expire() {
    let status = for_clients(&files("")).unwrap().status();
    let left = status.expiry().unwrap().duration_since(SystemTime::now()).unwrap();
    assert_eq!(left.as_secs().div_ceil(24 * 60 * 60), 90);
    for (in_days, expected) in [
        (80, "chain.pem expires at"),
        (91, "chain.pem has expired at"),
        (301, "has an issuer (certificate 2) that has expired at"),
    ] {
        let found = warnings(&status, in_days);
        assert!(found.contains(expected), "{found}");
    }
}
