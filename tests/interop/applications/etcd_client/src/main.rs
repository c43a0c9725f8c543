//! Uses etcd-client, which by default logs in only when it connects. `../probes/__init__.py` describes the protocol.

use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{env, fs, io};

use etcd_client::{Certificate, Client, ConnectOptions, TlsOptions, WatchOptions, WatchStream};

const KEY: &str = "etcd-client";
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Probe {
    client: Client,
    /// The standing watch. The library reports a broken stream, and leaves the resumption to its caller.
    watch: Option<WatchStream>,
    next_revision: Option<i64>,
}

impl Probe {
    async fn connect(secret: &Path) -> Result<Self> {
        let read = |key| fs::read_to_string(secret.join(key));
        let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read("ca.crt")?));
        let options = ConnectOptions::new()
            .with_tls(tls)
            .with_user(read("username")?, read("password")?);
        let client = Client::connect([read("uri")?], Some(options)).await?;
        Ok(Self {
            client,
            watch: None,
            next_revision: None,
        })
    }

    async fn check(&mut self, value: &str) -> Result<()> {
        let revision = self
            .client
            .put(KEY, value, None)
            .await?
            .header()
            .ok_or("the put has no header")?
            .revision();
        let next_revision = self.next_revision.get_or_insert(revision);
        if self.client.get(KEY, None).await?.kvs().first().map(|kv| kv.value()) != Some(value.as_bytes()) {
            return Err("the read returned another value".into());
        }
        // An error drops the stream, and the next check resumes the watch.
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => {
                self.client
                    .watch(KEY, Some(WatchOptions::new().with_start_revision(*next_revision)))
                    .await?
            }
        };
        while *next_revision <= revision {
            let response = watch.message().await?.ok_or("the watch was closed")?;
            if response.canceled() {
                return Err(response.cancel_reason().into());
            }
            if let Some(kv) = response.events().last().and_then(|event| event.kv()) {
                *next_revision = kv.mod_revision() + 1;
            }
        }
        self.watch = Some(watch);
        Ok(())
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let secret = env::args()
        .nth(1)
        .ok_or("the first argument must be the Secret's directory")?;
    let mut probe = Probe::connect(Path::new(&secret)).await?;
    for line in io::stdin().lines() {
        match tokio::time::timeout(CHECK_TIMEOUT, probe.check(&line?)).await {
            Ok(Ok(())) => println!("ok"),
            Ok(Err(error)) => println!("{error:?}"),
            Err(timeout) => println!("{timeout}"),
        }
    }
    Ok(())
}
