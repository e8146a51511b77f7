//! Completes addresses as templates write them: without a port, or with IPv6 but no brackets.
//!
//! A template such as `$(POD_IP):5001` cannot know the family of the address.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use figment::value::Value;

use super::setting_checks::SettingProblem;
use super::spelling;
use super::table::SETTINGS;

/// Rewrites each address as `host:port`. A text that is no address stays, for the checks to refuse.
pub(super) fn complete(settings: &mut Value) -> Result<(), SettingProblem> {
    for (key, port) in SETTINGS.iter().filter_map(|it| Some((it.key, it.port?))) {
        complete_key(settings, key, port)?;
    }
    let own = settings.find_ref("cluster.address").and_then(Value::as_str);
    let port = own.and_then(|own| own.rsplit_once(':')?.1.parse().ok()).unwrap_or(0);
    complete_key(settings, "cluster.advertise", port)?;
    complete_key(settings, "cluster.seeds", port)
}

fn complete_key(settings: &mut Value, key: &str, port: u16) -> Result<(), SettingProblem> {
    let values = match spelling::find(settings, key.split('.')) {
        Some(Value::Array(_, items)) => items.as_mut_slice(),
        Some(value) => std::slice::from_mut(value),
        None => return Ok(()),
    };
    for value in values {
        if let Value::String(_, text) = value {
            *text = host_and_port(text.trim(), port, is_of_this_machine)
                .map_err(|problem| SettingProblem { key: key.to_owned(), problem })?;
        }
    }
    Ok(())
}

fn is_of_this_machine(address: Ipv6Addr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// An address without a port gets `usual_port`, unless that is 0.
fn host_and_port(
    text: &str,
    usual_port: u16,
    is_own: impl Fn(Ipv6Addr) -> bool,
) -> Result<String, String> {
    let with_port = |host: &str| match usual_port {
        0 => text.to_owned(),
        port => format!("{host}:{port}"),
    };
    if let Some((host, rest)) = text.strip_prefix('[').and_then(|text| text.split_once(']')) {
        let is_v4 = host.parse::<Ipv4Addr>().is_ok();
        let host = if is_v4 { host.to_owned() } else { format!("[{host}]") };
        return Ok(if rest.is_empty() { with_port(&host) } else { host + rest });
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        let is_host = text.contains(char::is_alphabetic) || text.parse::<Ipv4Addr>().is_ok();
        return Ok(if is_host { with_port(text) } else { text.to_owned() });
    };
    let split = host.parse::<Ipv6Addr>().ok().zip(port.parse::<u16>().ok());
    let has_port = match (text.parse::<Ipv6Addr>().ok(), split) {
        (None, None) => return Ok(text.to_owned()),
        (None, Some(_)) => true,
        (Some(_), None) => false,
        // `fd00::5:5001` is an address, and also an address with a port.
        (Some(whole), Some((address, number))) => match (is_own(whole), is_own(address)) {
            (true, false) => false,
            (false, true) => true,
            _ if number == usual_port => true,
            _ => {
                return Err(format!(
                    "{text} is ambiguous; write [{host}]:{port}, or [{text}] if {port} is not the \
                     port"
                ));
            }
        },
    };
    Ok(if has_port { format!("[{host}]:{port}") } else { with_port(&format!("[{text}]")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_machine(own: &str, text: &str) -> Result<String, String> {
        host_and_port(text, 5001, |address| own.parse() == Ok(address))
    }

    #[test]
    fn address_of_a_pod_is_read_in_every_form_of_a_template() {
        let v6 = ["fd00::5", "fd00::1:5", "fd00::5001", "fd00::5:5001", "fd00:1:2:3:4:5:6:7"];
        let pods = v6.map(|ip| (ip, format!("[{ip}]"))).into_iter();
        for (ip, host) in pods.chain([("10.0.0.1", "10.0.0.1".to_owned())]) {
            for text in [ip.to_owned(), format!("[{ip}]")] {
                assert_eq!(on_machine(ip, &text), Ok(format!("{host}:5001")));
                for port in [5001, 7, 30001] {
                    let read = on_machine(ip, &format!("{text}:{port}"));
                    assert_eq!(read, Ok(format!("{host}:{port}")));
                }
            }
        }
    }

    #[test]
    fn address_of_another_machine_needs_brackets_if_its_last_group_is_in_doubt() {
        assert_eq!(on_machine("::1", "fd00::5:5001").unwrap(), "[fd00::5]:5001");
        let error = on_machine("::1", "fd00::5:7").unwrap_err();
        assert!(error.contains("write [fd00::5]:7, or [fd00::5:7]"), "{error}");
    }

    #[test]
    fn names_get_the_port_and_other_texts_stay() {
        assert_eq!(on_machine("", "n1.example").unwrap(), "n1.example:5001");
        for text in ["", "3001", "1.5", ":5001", "n1:7", "http://n1:7", "[fe80::1%2]:7"] {
            assert_eq!(on_machine("", text).unwrap(), text);
        }
        assert_eq!(host_and_port("n1", 0, |_| false).unwrap(), "n1");
    }
}
