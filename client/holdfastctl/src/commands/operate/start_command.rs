//! Builds the `holdfast start` command line for a new node, which the user pastes into a shell.

use std::{fmt, net::SocketAddr};

use http::Uri;

/// The start command of a new node. Unknown values are printed as upper-case placeholders, such as `ZONE`.
#[derive(Default)]
pub struct StartCommand<'a> {
    /// The client URLs of existing members, for `--join`.
    pub join: Vec<String>,
    pub name: Option<&'a str>,
    pub zone: Option<&'a str>,
    pub role: Option<&'a str>,
    pub peer_url: Option<&'a str>,
    /// Defaults to the peer URL with its port minus 1.
    pub client_url: Option<&'a str>,
}

impl fmt::Display for StartCommand<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "holdfast start --join {}", quote(&self.join.join(",")))?;
        if let Some(name) = self.name.filter(|name| !name.is_empty()) {
            write!(f, " --name {}", quote(name))?;
        }
        if let Some(role) = self.role.filter(|role| *role != "full") {
            write!(f, " --role {role}")?;
        }
        let zone = quote(self.zone.unwrap_or("ZONE"));
        write!(f, " --zone {zone} --data-dir /var/lib/holdfast")?;
        let peer = self.peer_url.and_then(host_and_port);
        let below = |(host, port): (String, u16)| Some((host, port.checked_sub(1)?));
        let client = self.client_url.and_then(host_and_port);
        let client = client.or_else(|| peer.clone().and_then(below));
        address(f, "client", client, 2379)?;
        address(f, "peer", peer, 2380)
    }
}

fn address(
    f: &mut fmt::Formatter<'_>,
    kind: &str,
    address: Option<(String, u16)>,
    usual_port: u16,
) -> fmt::Result {
    let Some((host, port)) = address else {
        return write!(f, " --{kind}-addr IP:{usual_port}");
    };
    let address = format!("{host}:{port}");
    if address.parse::<SocketAddr>().is_ok() {
        return write!(f, " --{kind}-addr {}", quote(&address));
    }
    // The listen URL needs an IP address, because a node cannot listen on a host name.
    let url = quote(&format!("http://{address}"));
    write!(
        f,
        " --{kind}-addr 0.0.0.0:{port} --advertise-{kind}-url {url}"
    )
}

pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.parse().ok()?;
    Some((uri.host()?.to_owned(), uri.port_u16()?))
}

/// Quotes the text as one word for a POSIX shell.
pub fn quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_is_advertised_and_text_is_quoted() {
        let command = StartCommand {
            join: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            name: Some("it's $x"),
            zone: None,
            peer_url: Some("http://db4:2380"),
            role: Some("full"),
            client_url: Some("http://[::1]:99"),
        };
        assert_eq!(
            command.to_string(),
            "holdfast start --join http://a:1,http://b:1 --name 'it'\\''s $x' --zone ZONE \
             --data-dir /var/lib/holdfast --client-addr '[::1]:99' \
             --peer-addr 0.0.0.0:2380 --advertise-peer-url http://db4:2380"
        );
    }
}
