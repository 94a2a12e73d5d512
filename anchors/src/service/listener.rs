//! The ports of the application.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpListener;

use super::{
    environment::{Environment, all_interfaces},
    error::SetupError,
};

/// Opens the port `name` of the application, which the environment can move.
///
/// | variable, for the name `HTTP` | the listener |
/// |---|---|
/// | none of these | `default_port` on `127.0.0.1` |
/// | `POD_IP` | uses all IPv4 or IPv6 interfaces, by the family of that address |
/// | `PORT_HTTP` | uses that port |
/// | `HTTP` | uses that `host:port`, whatever the other two say |
///
/// quorate's Helm chart sets `PORT_HTTP` and `PORT_PROBES`, and such a variable for each other
/// entry of its value `ports`. The variables have `name` in upper case, with `_` for each `-`.
///
/// ```no_run
/// # async fn example() -> Result<(), quorate_anchors::SetupError> {
/// let listener = quorate_anchors::listen("HTTP", 8000).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Fails if one of these variables is invalid, or the address cannot be bound.
pub async fn listen(name: &str, default_port: u16) -> Result<TcpListener, SetupError> {
    listen_in(&Environment::of_process(), name, default_port).await
}

async fn listen_in(
    environment: &Environment,
    name: &str,
    default_port: u16,
) -> Result<TcpListener, SetupError> {
    // The Helm chart spells its variables in this way. With any other spelling, the port that it
    // sets would be ignored.
    let variable = name.to_ascii_uppercase().replace('-', "_");
    let address = address(environment, &variable, default_port)?;
    let bound = TcpListener::bind(&address).await;
    bound.map_err(|cause| SetupError::Listen { variable, address, cause })
}

fn address(environment: &Environment, name: &str, default_port: u16) -> Result<String, SetupError> {
    if let Some(address) = environment.optional(name)? {
        return Ok(address.to_owned());
    }
    // On a developer's machine, the default must not expose the service to the network.
    let ip = environment.pod_ip()?.map_or(Ipv4Addr::LOCALHOST.into(), all_interfaces);
    Ok(SocketAddr::new(ip, environment.port(name, default_port)?).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn http(pairs: &[(&str, &str)]) -> String {
        address(&Environment::of(pairs), "HTTP", 8000).unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn only_a_pod_listens_on_all_interfaces() {
        assert_eq!(http(&[]), "127.0.0.1:8000");
        assert_eq!(http(&[("PORT_HTTP", "81")]), "127.0.0.1:81");
        assert_eq!(http(&[("POD_IP", "10.0.0.7")]), "0.0.0.0:8000");
        assert_eq!(http(&[("POD_IP", "fd00::7"), ("PORT_HTTP", "81")]), "[::]:81");
        assert_eq!(http(&[("POD_IP", "fd00::7"), ("PORT_HTTP", "81"), ("HTTP", "a:1")]), "a:1");
    }

    #[test]
    fn an_invalid_port_is_named_with_its_limits() {
        for port in ["0", "65536", "tcp://10.0.0.1:80"] {
            let expected = format!("PORT_HTTP={port:?}: must be a port from 1 to 65535");
            assert!(http(&[("PORT_HTTP", port)]).ends_with(&expected), "{port}");
        }
    }

    #[tokio::test]
    async fn a_name_is_spelled_as_in_the_variables_of_the_chart() {
        let environment = Environment::of(&[("PORT_GRPC_WEB", "none")]);
        let error = listen_in(&environment, "grpc-web", 0).await.unwrap_err();
        assert!(error.to_string().contains("PORT_GRPC_WEB="), "{error}");
    }

    #[test]
    fn the_address_of_a_pod_is_never_that_of_all_interfaces() {
        // The last value is a list of addresses, which is rejected with the same error.
        for ip in ["0.0.0.0", "::", "10.0.0.7,fd00::7"] {
            assert!(http(&[("POD_IP", ip)]).contains("must be the pod's"), "{ip}");
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_reported_with_its_variable() {
        let first = listen_in(&Environment::of(&[]), "HTTP", 0).await.unwrap();
        let address = first.local_addr().unwrap();
        let error = listen_in(&Environment::of(&[]), "HTTP", address.port()).await.unwrap_err();
        let message = error.to_string();
        assert!(message.starts_with(&format!("cannot listen on {address}: ")), "{message}");
        assert!(message.ends_with("set HTTP to another host:port"), "{message}");
    }
}
