//! Parses host names, also from URLs.

use std::net::IpAddr;

/// Extracts the host name or IP address from a text like `https://n1.example.org:7101/`. Scheme, port, path and
/// brackets are optional. Drops the IPv6 zone id of an address like `fe80::1%eth0`, which is only meaningful locally.
///
/// # Errors
/// If there is no valid host. The message says what is expected.
pub fn host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let text = text.split('/').next().unwrap_or_default();
    let ip = |text: &str| text.split('%').next().unwrap_or_default().parse::<IpAddr>().ok();
    if let Some(address) = ip(text) {
        return Ok(address.to_string());
    }
    let without_port =
        text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(text, |(host, _)| host);
    if let Some(address) = without_port.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        let address = ip(address).ok_or_else(|| format!("{text:?} has no IP address in its brackets"))?;
        return Ok(address.to_string());
    }
    let is_part = |part: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_*".contains(c);
        !part.is_empty() && part.len() < 64 && part.chars().all(is_plain)
    };
    match without_port.trim_end_matches('.').split('.').all(is_part) {
        true => Ok(without_port.to_owned()),
        false => Err(format!("{text:?} is no host: write a name or an IP address, such as n1.example.org or 10.0.0.1")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_found_in_what_people_copy() {
        for text in ["n1.example.org", " n1.example.org ", "https://n1.example.org/", "n1.example.org:7101"] {
            assert_eq!(host(text).as_deref(), Ok("n1.example.org"), "{text:?}");
        }
        for text in ["::1", "[::1]", "[::1]:7101", "https://[::1]:7101/x"] {
            assert_eq!(host(text).as_deref(), Ok("::1"), "{text:?}");
        }
        for text in ["fe80::1%eth0", "[fe80::1%eth0]", "[fe80::1%eth0]:7101"] {
            assert_eq!(host(text).as_deref(), Ok("fe80::1"), "{text:?}");
        }
        assert_eq!(host("10.0.0.1:7101").as_deref(), Ok("10.0.0.1"));
        for bad in ["", "a b", "n1..org", "[x]", "n1:port", "m\u{fc}ller.example"] {
            assert!(host(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
