# The head of the package's description. build.sh adds the scripts and the files of the .deb.
Name: vipd
Version: @VERSION@
Release: @RELEASE@
Summary: Keeps an overlay IP on a healthy HAProxy across availability zones
License: Apache-2.0
Requires: systemd, util-linux
Requires(post): shadow-utils
Recommends: @RECOMMENDS@

# The programs are as the .deb has them.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

%description
vipd keeps an overlay IP's entries in AWS VPC route tables on one healthy HAProxy. Its members, one beside each HAProxy,
form a Raft group: the elected leader owns the address, and its lease fences every route call it makes.

%install
cp -a %{staged}/. %{buildroot}/

