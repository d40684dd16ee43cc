//! Tests the checksums and the bill of materials of a release, and what `ops/release` does with
//! its inputs.

use super::{Scratch, VERSION, apt, dnf};
use serde_json::Value;
use std::collections::BTreeSet;

/// The command that runs gpg with the test's own keyring.
const GPG: &str = "gpg --homedir gnupg --batch --pinentry-mode loopback --passphrase secret";

/// Returns the names of everything that the bill of materials lists inside a component.
fn contents<'a>(bill: &'a Value, name: &str) -> BTreeSet<&'a str> {
    let mut references = BTreeSet::new();
    let mut pending = vec![&find(&bill["components"], "name", name)["bom-ref"]];
    while let Some(reference) = pending.pop().and_then(Value::as_str) {
        if references.insert(reference) {
            let parts = &find(&bill["dependencies"], "ref", reference)["dependsOn"];
            pending.extend(parts.as_array().expect("a list"));
        }
    }

    let name_of = |reference| find(&bill["components"], "bom-ref", reference)["name"].as_str();
    references.into_iter().filter_map(name_of).collect()
}

/// Returns the object in `list` whose `field` has this value.
fn find<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    list.as_array().expect("a list").iter().find(|item| item[field] == value).expect(value)
}

/// Unpacks the released programs into `unpacked/usr/bin`.
fn unpack(scratch: &Scratch) {
    scratch.run(&format!(
        "for deb in release/apt/pool/*_{VERSION}_*; do dpkg-deb --extract $deb unpacked; done"
    ));
}

/// Puts the files of the release into `packages`, as `ops/package` has left them.
fn collect_packages(scratch: &Scratch) {
    scratch.run(
        "mkdir packages
        cp -r release/{apt/pool/*,rpm/packages/*,files/*,docs} packages
        rpmsign --delsign packages/*.rpm",
    );
}

/// Writes a new secret key with the passphrase `secret` to the file `<algorithm>.key`.
fn generate_key(scratch: &Scratch, algorithm: &str) {
    // gpg's agent exits when its directory is deleted.
    scratch.run(&format!(
        "mkdir -p -m 700 gnupg
        {GPG} --quick-generate-key {algorithm} {algorithm} sign never
        {GPG} --armor --export-secret-keys {algorithm} >{algorithm}.key"
    ));
}

/// Returns the command that makes a release in the directory `release`.
fn release(key: &str, passphrase: &str) -> String {
    format!(
        r#"SALTERN_KEY_PASSPHRASE={passphrase} "$OPS/release" --key {key} \
            --url https://packages.example --packages packages --out release"#
    )
}

#[test]
fn the_signed_checksums_cover_the_files() {
    let scratch = Scratch::new();
    let checked = scratch.run(
        "gpg --homedir . --dearmor <release/saltern.asc >key.gpg
        cp release/{files,apt/pool,rpm/packages}/* root
        cd root
        gpgv --keyring ../key.gpg SHA256SUMS.asc SHA256SUMS
        sha256sum --check SHA256SUMS",
    );

    for name in
        ["minion-x86_64", "minion-aarch64", "Containerfile", "saltern.cdx.json", ".deb", ".rpm"]
    {
        assert!(checked.contains(&format!("{name}: OK")), "{checked}");
    }
    assert!(scratch.path("release/docs/how-to/install.html").exists());
}

#[test]
fn the_bill_of_materials_lists_what_the_programs_contain() {
    let scratch = Scratch::new();
    unpack(&scratch);
    let bill = scratch.run("cat release/files/saltern.cdx.json");
    let bill: Value = serde_json::from_str(&bill).expect("JSON");
    let notices = scratch.run("cat release/files/THIRD-PARTY-LICENSES");

    for (program, present, absent) in [
        ("saltern-master", "RocksDB", "glibc"),
        ("saltern-master", "OpenSSL", "proptest"),
        ("saltern-minion-x86_64", "glibc", "OpenSSL"),
        ("saltern-minion-aarch64", "glibc", "OpenSSL"),
        ("saltern", "clap", "RocksDB"),
    ] {
        let listed = contents(&bill, program);
        assert!(listed.contains(present) && !listed.contains(absent), "{program}: {listed:?}");
        assert!(notices.contains(&format!("\n{present} ")), "{present} has no notice");

        let path = format!("unpacked/usr/bin/{program}");
        let digest = scratch.run(&format!("sha256sum {path} | cut -c-64"));
        assert_eq!(find(&bill["components"], "name", program)["hashes"][0]["content"], digest);

        // The messages of panics name the source files, and so reveal most crates of a program.
        let pattern = r"cargo/registry/src/[^/]+/\K[\w-]+?(?=-\d+\.\d+\.\d)";
        for name in scratch.run(&format!("grep -aoP '{pattern}' {path} | sort -u")).lines() {
            assert!(listed.contains(name), "{program} contains {name}");
        }
    }

    // The linker drops OpenSSL's banner, but its providers state the bare version as a C string.
    let version = find(&bill["components"], "name", "OpenSSL")["version"].as_str().expect("text");
    scratch.run(&format!("grep -qzxF {version} unpacked/usr/bin/saltern-master"));
}

#[test]
fn programs_for_a_newer_glibc_are_not_packaged() {
    let scratch = Scratch::new();
    scratch.run("install -D /bin/true built/saltern");

    scratch.assert_fails(r#""$OPS/package" --built built --out made"#, "newer than GLIBC_2.28");

    assert!(!scratch.path("made").exists());
}

#[test]
fn a_release_refuses_unsuitable_keys_and_packages() {
    let scratch = Scratch::new();
    collect_packages(&scratch);
    generate_key(&scratch, "ed25519");
    generate_key(&scratch, "rsa3072");

    scratch.assert_fails(&release("ed25519.key", "secret"), "must hold one secret RSA key");
    scratch.assert_fails(&release("release/saltern.asc", ""), "must hold one secret RSA key");
    scratch.assert_fails(&release("rsa3072.key", "wrong"), "cannot sign");
    scratch.assert_fails(&release("rsa3072.key", "secret"), "not a release that this key");

    // A build could leave a link to the key, in order to get it published.
    scratch.run("rm -r release; ln -s $PWD/rsa3072.key packages/docs/key");
    scratch.assert_fails(&release("rsa3072.key", "secret"), "docs/key is not a regular file");
    scratch.run("rm packages/docs/key; cp packages/saltern-minion_*_amd64.deb packages/saltern_*");
    scratch.assert_fails(&release("rsa3072.key", "secret"), "contains saltern-minion_");
    scratch.run("rm -r packages");
    scratch.assert_fails(&release("rsa3072.key", "secret"), "run ops/package");
    assert!(!scratch.path("release").exists());
}

#[test]
fn a_release_keeps_the_earlier_packages_that_its_key_has_signed() {
    let scratch = Scratch::new();
    collect_packages(&scratch);
    generate_key(&scratch, "rsa3072");
    let release = release("rsa3072.key", "secret");

    // Replace the release with one of version 0.0.1.
    dnf::build_empty_rpm(&scratch, "saltern-minion", "");
    scratch.run(&format!(
        r#"rm -r release
        mkdir -p release/{{apt/pool,rpm/packages,files}} empty/DEBIAN
        printf '%s\n' Package:saltern-minion Version:0.0.1 Architecture:amd64 >empty/DEBIAN/control
        dpkg-deb --build empty release/apt/pool
        echo -e 'pinentry-mode loopback\npassphrase secret' >gnupg/gpg.conf
        GNUPGHOME=$PWD/gnupg rpmsign --addsign --key-id rsa3072 --define '__gpg /usr/bin/gpg' *.rpm
        mv *.rpm release/rpm/packages
        sha256sum release/{{apt/pool,rpm/packages}}/* | sed 's|  .*/|  |' >release/files/SHA256SUMS
        {GPG} --armor --detach-sign release/files/SHA256SUMS"#
    ));

    scratch.run("touch release/apt/pool/planted.deb");
    scratch.assert_fails(&release, "planted.deb does not match the signed checksums");
    scratch.run("rm release/apt/pool/planted.deb");
    scratch.run(&release);
    scratch.assert_fails(&release, &format!("has version {VERSION} already"));

    scratch.run(&apt::download(&format!("saltern-minion={VERSION} saltern-minion=0.0.1")));
    dnf::install_base_system(&scratch);
    scratch.run(&dnf::dnf("install saltern-minion"));
    assert!(scratch.path("root/usr/bin/saltern-minion").exists());
    scratch.run(&dnf::dnf("downgrade saltern-minion"));
    assert!(!scratch.path("root/usr/bin/saltern-minion").exists());
}
