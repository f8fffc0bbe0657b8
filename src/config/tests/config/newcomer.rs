//! A newcomer's mistakes get a message that names the real cause.

use super::*;

#[test]
fn errors_name_the_real_cause() {
    for (addition, expected) in [
        ("[aws]\nregion = \"eu-west-1\"", "the table [aws] is in the file twice"),
        ("[policy]\nfailback = yes", "write true, without quotes"),
        ("[policy]\nfailback = \"yes\"", "true or false, without quotes"),
        ("[forwarding]\nlimit_s = 0", "did you mean relay?"),
        ("[policy]\nreconcile_s = 5", "reconcile_s belongs in [aws]"),
    ] {
        let error = parse(format!("{LEAST}\n{addition}\n")).expect_err(addition);
        let message = format!("{error} {}", error.mistakes()[0].next_step());
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn mixed_up_values_load_with_a_warning() {
    let other = "[[members]]\nname = \"az-b\"\npeer = \"10.0.2.10:7400\"\n[vip]";
    let listens_as_other = least_with("[vip]", other).replace("listen = \"10.0.1.10", "listen = \"10.0.2.10");
    for (text, expected) in [
        (listens_as_other, "peer.listen has the address of az-b"),
        (least_with("192.168.77.10", "10.0.1.99"), "in the subnet of az-a"),
        (
            format!("{LEAST}\n[health]\nhaproxy_socket = \"/etc/haproxy/haproxy.cfg\""),
            "HAProxy's configuration",
        ),
        (format!("{LEAST}\n[health]\nservice_ports = [7400]"), "vipd's own peer port"),
    ] {
        let warnings = parse(&text).expect(expected).warnings();
        assert!(warnings.iter().any(|warning| warning.contains(expected)), "{warnings:#?}");
        assert!(!parse(LEAST).unwrap().warnings().concat().contains(expected));
    }
}
