//! Tests the RPM packages and their repository, with Debian's builds of rpm and dnf.

use super::{EMULATOR, Scratch, VERSION, installed};

/// The command that runs rpm on the test's root.
const RPM: &str = "rpm --root $PWD/root";

/// Returns a script that runs dnf on the test's root, with the release's own `saltern.repo`.
pub(super) fn dnf(arguments: &str) -> String {
    // systemd-tmpfiles needs /proc.
    format!(
        "rm -rf root/var/cache/dnf
        echo '[main]' >dnf.conf
        unshare --mount-proc=root/proc dnf --assumeyes --config $PWD/dnf.conf --releasever 8 \
            --installroot $PWD/root --setopt reposdir=$PWD/release/rpm \
            --setopt saltern.baseurl=file://$PWD/release/rpm \
            --setopt saltern.gpgkey=file://$PWD/release/saltern.asc {arguments}"
    )
}

/// Builds version 0.0.1 of a package without files into the test's directory. The shell expands
/// `tags`, which are further lines of its spec.
pub(super) fn build_empty_rpm(scratch: &Scratch, name: &str, tags: &str) {
    scratch.run(&format!(
        r#"printf '%s\n' Name:{name} Version:0.0.1 Release:1 Summary:- License:MIT "{tags}" \
            %description %files >empty.spec
        rpmbuild -bb --define "_topdir $PWD/rpmbuild" empty.spec
        mv rpmbuild/RPMS/*/*.rpm ."#
    ));
}

/// Gives the root the programs that the scripts of the packages call, and tells rpm that it has the
/// packages of RHEL 8. The symbol versions of glibc are read from the real glibc 2.28.
pub(super) fn install_base_system(scratch: &Scratch) {
    scratch.run(
        r#"mkdir -p root/{dev,etc,proc}
        programs="/bin/sh /bin/systemd-sysusers /bin/systemd-tmpfiles"
        cp --parents $programs $(ldd $programs | grep -o '/[^ ]* ' | sort -u) root

        toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/saltern/release-toolchain
        ls "$toolchain"/{*/sysroot/lib64/*-2.28.so,lib/libgcc_s.so.1} |
            /usr/lib/rpm/elfdeps --provides >libraries"#,
    );
    let tags = "Provides: /bin/sh git-core = 2.39.1 systemd rtld(GNU_HASH) $(xargs <libraries)";
    build_empty_rpm(scratch, "base", tags);
    scratch.run(&format!("{RPM} --install base-*.rpm"));
}

#[test]
fn packages_pass_rpmlint() {
    // Debian's rpm keeps its keys in the home directory.
    Scratch::new().run(
        r#"export HOME=$PWD
        rpm --import release/saltern.asc
        rpmlint --strict --config "$OPS/deploy/rpm/rpmlint.toml" release/rpm/packages/*.rpm"#,
    );
}

#[test]
fn rpm_installs_the_packages_into_an_empty_root() {
    let scratch = Scratch::new();
    scratch.run(&format!(
        "{RPM} --install --nodeps --noscripts release/rpm/packages/*-{VERSION}-*.x86_64.rpm"
    ));

    installed::check_files(&scratch, "usr/lib/systemd/system");
    let pam = scratch.run("cat root/etc/pam.d/saltern");
    assert!(pam.ends_with("password-auth") && !pam.contains("@include"), "{pam}");
}

#[test]
fn the_minion_needs_only_a_shell_and_an_old_rpm() {
    let scratch = Scratch::new();
    let query = format!("{RPM} --query release/rpm/packages/saltern-minion-{VERSION}-*.x86_64.rpm");

    let requirements = scratch.run(&format!("{query} --qf '[%{{REQUIRENAME}}\\n]' | uniq | xargs"));
    assert_eq!(
        requirements,
        "/bin/sh rpmlib(CompressedFileNames) rpmlib(FileDigests) \
         rpmlib(PayloadFilesHavePrefix) rpmlib(PayloadIsXz)"
    );
    let signature = scratch.run(&format!("{query} --qf '%{{SIGPGP:pgpsig}}'"));
    assert!(signature.starts_with("RSA/SHA256"), "{signature}");
}

#[test]
fn dnf_finds_the_minion_for_aarch64() {
    let scratch = Scratch::new();
    install_base_system(&scratch);

    let found = scratch.run(&dnf("--forcearch aarch64 repoquery --qf %{name}.%{arch} 'saltern*'"));
    scratch.run(&format!(
        "{RPM} --install --ignorearch --nodeps --noscripts release/rpm/packages/*.aarch64.rpm"
    ));

    assert!(found.contains("saltern-minion.aarch64"), "{found}");
    assert!(scratch.run(&format!("{EMULATOR} root/usr/bin/saltern-minion -V")).ends_with(VERSION));
}

#[test]
fn dnf_installs_the_packages_and_never_deletes_data() {
    let scratch = Scratch::new();
    install_base_system(&scratch);

    // A script that fails causes only a warning.
    let log = scratch.run(&dnf("install saltern saltern-master saltern-minion 2>&1"));
    assert!(!log.contains("scriptlet failed"), "{log}");
    installed::check_user_and_create_cluster(&scratch);

    scratch.run("echo 'id: edited' >root/etc/saltern/minion.yaml");
    scratch.run(&dnf("reinstall saltern-minion"));
    assert_eq!(scratch.run("cat root/etc/saltern/minion.yaml"), "id: edited");

    let log = scratch.run(&dnf("remove saltern saltern-master saltern-minion 2>&1"));
    assert!(!log.contains("scriptlet failed"), "{log}");
    assert_eq!(scratch.run("find root/usr -name '*saltern*'"), "");
    assert!(scratch.path("root/var/lib/saltern/master/identity.key").exists());
}

#[test]
fn rpm_and_dnf_refuse_a_changed_package_or_index() {
    let scratch = Scratch::new();
    install_base_system(&scratch);
    let package = format!("release/rpm/packages/saltern-minion-{VERSION}-1.x86_64.rpm");
    let check = format!("{RPM} --checksig {package}");
    scratch.run(&format!("{RPM} --import release/saltern.asc"));
    assert!(scratch.run(&check).ends_with("digests signatures OK"));

    scratch.corrupt(&package);
    scratch.assert_fails(&check, "SIGNATURES NOT OK");
    scratch.assert_fails(&dnf("install saltern-minion"), "incorrect checksum");

    scratch.run("echo >>release/rpm/repodata/repomd.xml");
    scratch.assert_fails(&dnf("install saltern"), "Bad GPG signature");
}
