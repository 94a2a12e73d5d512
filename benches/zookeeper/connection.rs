//! A client's connection, with or without TLS.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use mio::net::TcpStream;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use testkit::certificates::Authority;

/// Once this is set, all new connections and servers use TLS.
static TLS_FILES: OnceLock<TlsFiles> = OnceLock::new();

struct TlsFiles {
    /// Keeps the temporary files alive.
    _authority: Authority,
    files: [PathBuf; 3],
    config: Arc<ClientConfig>,
}

/// Enables TLS for the servers and their clients.
#[allow(deprecated, reason = "only some releases of rustls say so")]
pub(crate) fn secure() -> Result<(), Box<dyn std::error::Error>> {
    let authority = Authority::new();
    let files = authority.write(&["member.zookeeper", "localhost"], "server", 2100);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&files[2])?)?;
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    TLS_FILES.get_or_init(|| TlsFiles { _authority: authority, files, config: Arc::new(config) });
    Ok(())
}

/// Returns the paths of the server's certificate, its key and the CA certificate, if TLS is
/// enabled.
pub(crate) fn files() -> Option<&'static [PathBuf; 3]> {
    TLS_FILES.get().map(|it| &it.files)
}

pub(crate) struct Connection {
    pub(crate) socket: TcpStream,
    tls: Option<ClientConnection>,
}

impl Connection {
    pub(crate) fn connect(server: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(server)?;
        let _ = socket.set_nodelay(true);
        let name = || ServerName::try_from("localhost").expect("a name");
        let tls = TLS_FILES.get().map(|it| ClientConnection::new(Arc::clone(&it.config), name()));
        Ok(Self { socket, tls: tls.transpose().map_err(io::Error::other)? })
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done,
            }
            if tls.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            tls.process_new_packets().map_err(io::Error::other)?;
            if tls.wants_write() {
                self.flush()?;
                return self.read(buffer);
            }
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.write(bytes) };
        let count = tls.writer().write(bytes)?;
        self.flush()?;
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    /// Writes encrypted data until the socket would block.
    fn flush(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        while tls.wants_write() {
            match tls.write_tls(&mut self.socket) {
                Ok(_) => {}
                // The write is retried when the socket becomes writable.
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::NotConnected => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
