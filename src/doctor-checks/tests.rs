//! Tests the doctor's checks of a host's files and of a cluster's status.

mod bind_lines;
mod cluster;
mod health;
mod host;
mod loaded;
mod own_ports;
mod service_ports;
mod settings;

fn config(aws: &str) -> crate::Config {
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n[[members]]\nname = \"az-a\"\n\
         peer = \"10.0.1.10:7400\"\n[vip]\naddresses = [\"192.168.77.10/32\", \"fd00:77::10/128\"]\n[tls]\ninsecure = true\n\
         [aws]\n{aws}\n"
    );
    crate::Config::parse(text.as_bytes(), "vipd.toml", None).expect("a configuration")
}
