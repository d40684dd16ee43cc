# The RPM packages. ops/package prepares their files and descriptions in the directory `staged`.

# The programs are stripped and the manual pages are compressed already.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# Older versions of rpm cannot read zstd, and a host in FIPS mode refuses MD5. 8 means SHA-256.
%global _binary_payload w6.xzdio
%global _binary_filedigest_algorithm 8
# The packages do not depend on where and when they were made.
%global _buildhost saltern.invalid
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: saltern
Version: %{saltern_version}
Release: 1
Summary: Highly available remote execution system - command-line tool
License: Apache-2.0
Recommends: bash-completion, openssh-clients
Suggests: git-core, saltern-minion

%description
%include %{staged}/saltern.description

%package master
Summary: Highly available remote execution system - master
Requires: git-core >= 2.39
Requires(post): systemd
Recommends: acl, ca-certificates, curl, gnupg2, openssh-clients, saltern
Suggests: cyrus-sasl

%description master
%include %{staged}/saltern-master.description

%package minion
Summary: Highly available remote execution system - minion
# The program is static, but rpm would still ask for a dynamic loader.
AutoReq: no
Recommends: ca-certificates, curl, git-core, tar, unzip, util-linux
Suggests: gnupg2, xz, zip

%description minion
%include %{staged}/saltern-minion.description

%install
mkdir -p %{buildroot}
cp -a %{staged}/*/* %{buildroot}
%ifarch x86_64
# Only Debian's PAM has this syntax and this file.
sed -i 's/^@include common-account$/account  include     password-auth/' \
    %{buildroot}/etc/pam.d/saltern
%endif

# The scripts are those of the Debian packages, with the argument that dpkg would pass. rpm passes
# the number of versions that remain installed. It has no purge, so it never deletes data.

%post master
set -- configure
%include %{scripts}/saltern-master.postinst

%preun master
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scripts}/saltern-master.prerm

%postun master
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scripts}/saltern-master.postrm

%post minion
set -- configure
%include %{scripts}/saltern-minion.postinst

%preun minion
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scripts}/saltern-minion.prerm

%postun minion
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scripts}/saltern-minion.postrm

# Only the minion is built for other architectures.
%ifarch x86_64
%files -f %{staged}/saltern.files

%files master -f %{staged}/saltern-master.files
%endif

%files minion -f %{staged}/saltern-minion.files

%changelog
* %{date} %{packager} - %{version}-%{release}
- See CHANGELOG.md of this version.
