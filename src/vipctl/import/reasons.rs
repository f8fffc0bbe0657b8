//! The reasons why a statement has no counterpart in vipd's configuration.

const VRRP: &str =
    "it belongs to VRRP, which vipd does not speak: its members use one port, TCP and UDP: peer.listen";
const ARP: &str = "clients find the VIP by its route, and not by ARP or a MAC address";
const TIMING: &str = "vipd notices a dead owner within half a second; raft.profile changes that";
const INTERFACE: &str = "the VIP is on lo, and a member whose network fails loses the VIP by itself";
const BFD: &str = "vipd does not speak BFD: its members watch each other";
const WEIGHTS: &str = "a member is healthy or not: vipd has no weights";
const UNTRACKED: &str = "no instance tracks it";
const CHECK_USER: &str =
    "vipd runs its built-in checks itself, and the unit vipd-check@ runs the others as the user vipd-check";
const INITIAL: &str = "vipd assumes no initial state: the first results of the check decide";
const FILE_UNCHANGED: &str = "vipd does not write the file. A file that is missing counts as 0";
const PROCESS_DELAY: &str =
    "the check looks for the process once a second: to wait longer, raise its rise and fall";
const NO_ADDRESS: &str = "vipd needs the address whose routes it changes: vip.addresses";
const MAIL: &str = "vipd sends no mail: use the alerts in vipd-alerts.yml";
const NETWORK: &str =
    "vipd changes the VIP's routes and nothing else: leave this to the host's network configuration";
const LVS: &str = "vipd goes with HAProxy, which balances the load here";
const TLS: &str = "members know each other by certificates: vipctl certs";
const EVENT: &str = "vipd has no such event: notify_backup and notify_fault cover the loss of the VIP";
const DAEMON: &str = "it is a setting of keepalived's own process";
const SCRIPT_USER: &str = "checks run as the user vipd-check, and notify scripts as the user vipnotify";
const DELAY: &str = "policy.min_hold_s is not the same: it also keeps the VIP on an unhealthy owner if the other host lost \
                     the VIP within that time. Its default is 10 seconds";
const NAME: &str = "members are named in [[members]]";
const ELECTED: &str = "the members elect the owner; priority says who is preferred";
const UNKNOWN: &str = "vipctl does not know this keyword";
pub(crate) const OVERRIDDEN: &str = "a later line of the same block overrides it";
pub(crate) const SURPLUS: &str = "keepalived expects no further words on this line, and vipctl ignores them";
pub(crate) const NO_EFFECT: &str = "it has no effect: it is empty, or defines a parameter that is not used";

/// Returns the reason why `keyword` was not converted. `parent` is the keyword of the enclosing block.
pub(crate) fn of(parent: Option<&str>, keyword: &str) -> &'static str {
    match (parent, keyword) {
        (None, _) => of_top(keyword),
        (Some("global_defs"), _) => of_global(keyword),
        (Some("vrrp_instance" | "vrrp_sync_group"), _) => of_instance(keyword),
        (Some("vrrp_script"), "user") => CHECK_USER,
        (Some("vrrp_script"), "init_fail") => INITIAL,
        (Some("track_file" | "vrrp_track_file"), "init_file") => FILE_UNCHANGED,
        (Some("vrrp_track_process"), "delay" | "fork_delay" | "terminate_delay") => PROCESS_DELAY,
        (Some(_), _) => UNKNOWN,
    }
}

/// Returns the reason why a keyword in a `vrrp_instance` or `vrrp_sync_group` was not converted.
fn of_instance(keyword: &str) -> &'static str {
    match keyword {
        "state" => ELECTED,
        "preempt_delay" => DELAY,
        "advert_int" | "down_timer_adverts" | "timer_expired_backup" | "thread_timer_expired" => TIMING,
        "interface"
        | "vrf"
        | "dont_track_primary"
        | "track_interface"
        | "track_src_ip"
        | "linkbeat_use_polling" => INTERFACE,
        "track_bfd" => BFD,
        "global_tracking" | "sync_group_tracking_weight" => WEIGHTS,
        "no_virtual_ipaddress" => NO_ADDRESS,
        "authentication" | "auth_hmac" => TLS,
        "virtual_routes" | "virtual_rules" => NETWORK,
        "smtp_alert" => MAIL,
        "notify_stop" | "notify_deleted" | "notify_master_rx_lower_pri" | "notify_priority_changes" => EVENT,
        "use_vmac" | "use_vmac_addr" | "vmac_xmit_base" | "use_ipvlan" | "promote_secondaries" => ARP,
        "virtual_router_id"
        | "version"
        | "native_ipv6"
        | "mcast_src_ip"
        | "mcast_dst_ip"
        | "unicast_ttl"
        | "unicast_fault_no_peer"
        | "check_unicast_src"
        | "old_unicast_checksum"
        | "v3_checksum_as_v2"
        | "accept"
        | "no_accept"
        | "skip_check_adv_addr"
        | "strict_mode"
        | "lower_prio_no_advert"
        | "higher_prio_send_advert"
        | "owner_ignore_adverts"
        | "kernel_rx_buf_size" => VRRP,
        "debug" | "lvs_sync_daemon_interface" => DAEMON,
        _ if keyword.starts_with("garp_") || keyword == "vmac_garp_intvl" => ARP,
        _ => UNKNOWN,
    }
}

/// Returns the reason why a top-level keyword was not converted.
fn of_top(keyword: &str) -> &'static str {
    match keyword {
        "virtual_server" | "virtual_server_group" | "SSL" => LVS,
        "static_ipaddress" | "static_routes" | "static_rules" | "track_group" => NETWORK,
        "vrrp_script" | "vrrp_track_process" | "vrrp_track_file" | "track_file" => UNTRACKED,
        "bfd_instance" => BFD,
        "linkbeat_interfaces" | "interface_up_down_delays" => INTERFACE,
        "garp_group" => ARP,
        "net_namespace"
        | "net_namespace_ipvs"
        | "namespace_with_ipsets"
        | "instance"
        | "use_pid_dir"
        | "linkbeat_use_polling"
        | "child_wait_time"
        | "include_check" => DAEMON,
        _ => UNKNOWN,
    }
}

/// Returns the reason why a keyword in `global_defs` was not converted.
fn of_global(keyword: &str) -> &'static str {
    match keyword {
        "router_id" => NAME,
        "script_user" => SCRIPT_USER,
        _ if keyword.starts_with("notification_email")
            || keyword.contains("smtp")
            || keyword.contains("email") =>
        {
            MAIL
        }
        _ if keyword.contains("garp") || keyword.contains("_gna_") => ARP,
        _ if keyword.starts_with("lvs_") || keyword.starts_with("checker_") => LVS,
        "vrrp_strict"
        | "vrrp_version"
        | "vrrp_skip_check_adv_addr"
        | "vrrp_mcast_group4"
        | "vrrp_mcast_group6"
        | "vrrp_check_unicast_src"
        | "vrrp_lower_prio_no_advert"
        | "vrrp_higher_prio_send_advert" => VRRP,
        _ => DAEMON,
    }
}
