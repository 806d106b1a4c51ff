//! The machines of one cluster: their addresses, disks, certificates, processes and links.
//!
//! Each machine has a loopback address of its own and the same ports, as real machines do. So `holdfast init` can write
//! their settings.

use std::{
    ffi::OsString,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;

use super::{
    plan::{Name, Plan, SetUp, Tool},
    tools::{Programs, words},
};
use crate::cluster::{
    CUT, ClockFault, ClusterLog, End, Link,
    attribution::Owners,
    ports,
    preload::Preload,
    process::{Launch, Process},
    proxy::{Front, Links, Openers, Proxy},
};

/// The domain whose subdomains select a keyspace.
pub const DOMAIN: &str = "kv.test";
pub const MACHINES_MAX: u64 = 7;
/// The time that a message takes between two zones of a distant cluster.
const ONE_WAY: Duration = Duration::from_millis(15);
/// `holdfast init` refuses a backup in a temporary directory. So it gets this path, which [`Site::install`] replaces.
const SHARE: &str = "/mnt/share";

/// These settings make a node cheap. All others have their defaults.
#[rustfmt::skip]
const CHEAP: [&str; 10] = [
    "--worker-threads", "1", "--bcrypt-cost", "4", "--log-segment-bytes", "1MiB", "--request-bytes-max", "256KiB",
    "--reserve-bytes", "16MiB",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Member,
    Removed,
    /// Removed, and dropped from the directory of `holdfast init`.
    Retired,
}

pub struct Machine {
    /// Counts from 1.
    pub number: u64,
    pub zone: Name,
    pub role: &'static str,
    pub host: Ipv4Addr,
    pub disk: PathBuf,
    pub is_founder: bool,
    pub standing: Standing,
    pub process: Option<Process>,
    relay: Option<Proxy>,
}

impl Machine {
    pub fn name(&self) -> String {
        format!("node-{}", self.number)
    }

    pub fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_running)
    }
}

struct Relays {
    links: Arc<Links>,
    owners: Owners,
    log: Arc<ClusterLog>,
}

/// Dropping a site kills its processes.
pub struct Site {
    pub machines: Vec<Machine>,
    pub set_up: SetUp,
    pub dir: PathBuf,
    /// The directory that all machines share. It has the archive and the operator's files.
    pub share: PathBuf,
    /// Further flags of each node that starts.
    pub flags: Vec<String>,
    programs: Programs,
    last_host: Ipv4Addr,
    client_port: u16,
    peer_port: u16,
    /// A node listens here if a relay has its peer port.
    relayed_port: u16,
    relays: Option<Relays>,
    preload: Option<Preload>,
    proxy: Option<(SocketAddr, Process)>,
}

impl Site {
    /// Prepares the machines, and starts none.
    pub fn new(programs: &Programs, plan: &Plan, dir: &Path, share: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut numbers = Vec::new();
        for listener in ports::free(3)? {
            numbers.push(listener.local_addr()?.port());
        }
        let ids: Vec<u64> = (1..=MACHINES_MAX).collect();
        let relays = plan.needs_relays().then(|| {
            anyhow::Ok(Relays {
                links: Arc::new(Links::new(&ids)),
                owners: Owners::default(),
                log: Arc::new(ClusterLog::open(&dir.join("relays.log"))?),
            })
        });
        let preload = plan.changes_clocks();
        let preload = preload.then(|| Preload::prepare(&dir.join("preload"), &ids));
        let mut site = Self {
            machines: Vec::new(),
            set_up: plan.set_up.clone(),
            dir: dir.to_owned(),
            share: share.to_owned(),
            flags: Vec::new(),
            programs: programs.clone(),
            // Not from the seed, because two runs of one seed may share a machine.
            last_host: Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), 0),
            client_port: numbers[0],
            peer_port: numbers[1],
            relayed_port: numbers[2],
            relays: relays.transpose()?,
            preload: preload.transpose()?,
            proxy: None,
        };
        for &zone in plan.set_up.founders {
            let at = site.add(zone, "full");
            site.machines[at].is_founder = true;
        }
        Ok(site)
    }

    /// Returns the address that the next machine will get.
    pub fn next_host(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.last_host.to_bits() + 1)
    }

    pub fn take_host(&mut self) -> Ipv4Addr {
        self.last_host = self.next_host();
        self.last_host
    }

    /// Adds a machine that will join, and returns its index.
    pub fn add(&mut self, zone: Name, role: &'static str) -> usize {
        let number = self.machines.len() as u64 + 1;
        let machine = Machine {
            number,
            zone,
            role,
            host: self.take_host(),
            disk: self.dir.join(format!("node-{number}")),
            is_founder: false,
            standing: Standing::Member,
            process: None,
            relay: None,
        };
        if let Some(relays) = self.relays.as_ref().filter(|_| self.set_up.is_distant) {
            for other in self.machines.iter().filter(|it| it.zone != zone) {
                for link in both_ways(number, other.number) {
                    relays.links.set_distance(link, ONE_WAY);
                }
            }
        }
        self.machines.push(machine);
        self.machines.len() - 1
    }

    /// Returns the indexes of the machines that belong to the cluster.
    pub fn members(&self) -> Vec<usize> {
        let all = 0..self.machines.len();
        all.filter(|at| self.machines[*at].standing == Standing::Member)
            .collect()
    }

    pub fn client_address(&self, host: Ipv4Addr) -> SocketAddr {
        (host, self.client_port).into()
    }

    pub fn address_of(&self, at: usize) -> SocketAddr {
        self.client_address(self.machines[at].host)
    }

    pub fn scheme(&self) -> &'static str {
        if self.set_up.has_tls { "https" } else { "http" }
    }

    pub fn client_url(&self, host: Ipv4Addr) -> String {
        format!("{}://{host}:{}", self.scheme(), self.client_port)
    }

    pub fn peer_url(&self, host: Ipv4Addr) -> String {
        format!("{}://{host}:{}", self.scheme(), self.peer_port)
    }

    pub fn archive(&self) -> PathBuf {
        self.share.join("archive")
    }

    /// Returns the directory of `holdfast init`.
    pub fn desk(&self) -> PathBuf {
        self.dir.join("production")
    }

    /// Returns where a machine has its settings and certificates.
    pub fn etc(&self, at: usize) -> PathBuf {
        self.dir.join(format!("etc-{}", self.machines[at].number))
    }

    /// Runs `holdfast init` for the founders. `restore_from` is a name in the share.
    pub async fn init(&self, restore_from: Option<Name>) -> anyhow::Result<()> {
        let desk = text(&self.desk());
        let mut args = words(&["init", &desk, "--domain", DOMAIN]);
        let nodes = self.machines.iter();
        args.extend(nodes.map(|it| format!("{}={}", it.zone, it.host)));
        if let Some(backup) = restore_from {
            args.push(format!("--restore-from={SHARE}/{backup}"));
        }
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.programs.must(Tool::Holdfast, &args).await?;
        self.install()
    }

    /// Does on each member's machine what the script `install` does, with the paths and ports of this site.
    pub fn install(&self) -> anyhow::Result<()> {
        for at in self.members() {
            let (folder, etc) = (self.desk().join(self.machines[at].name()), self.etc(at));
            copy_dir(&folder.join("certs"), &etc.join("certs"))?;
            let settings = fs::read_to_string(folder.join("holdfast.toml"))?
                .replace(":2379", &format!(":{}", self.client_port))
                .replace(":2380", &format!(":{}", self.peer_port))
                .replace("/etc/holdfast", &text(&etc))
                .replace(SHARE, &text(&self.share));
            fs::write(etc.join("holdfast.toml"), settings)?;
        }
        Ok(())
    }

    /// Returns the flags that name a node and its cluster, if the machines have these addresses.
    pub fn identity(&self, at: usize, hosts: &[Ipv4Addr]) -> Vec<String> {
        let machine = &self.machines[at];
        if self.set_up.has_tls {
            let settings = self.etc(at).join("holdfast.toml");
            return vec![format!("--config={}", settings.display())];
        }
        let mut flags = vec![
            format!("--zone={}", machine.zone),
            format!("--role={}", machine.role),
            format!("--advertise-client-url={}", self.client_url(hosts[at])),
            format!("--advertise-peer-url={}", self.peer_url(hosts[at])),
            format!("--keyspace-domains={DOMAIN}"),
        ];
        if machine.is_founder {
            flags.push(format!("--id={}", machine.number));
            let founders = self.machines.iter().zip(hosts);
            for (it, host) in founders.take(self.set_up.founders.len()) {
                let (peer, client) = (self.peer_url(*host), self.client_url(*host));
                let member = format!("{}={}={peer}={client}", it.number, it.zone);
                flags.push(format!("--initial-cluster={member}"));
            }
        } else {
            flags.push(format!("--name={}", machine.name()));
            let others = self.members().into_iter().filter(|other| *other != at);
            flags.extend(others.map(|other| format!("--join={}", self.client_url(hosts[other]))));
        }
        flags
    }

    pub fn hosts(&self) -> Vec<Ipv4Addr> {
        self.machines.iter().map(|machine| machine.host).collect()
    }

    /// Returns how a node starts that listens at `host`, without a relay.
    pub fn launch(&self, identity: Vec<String>, host: Ipv4Addr, disk: &Path) -> Launch {
        self.launch_with(identity, host, self.peer_port, disk)
    }

    fn launch_with(&self, identity: Vec<String>, host: Ipv4Addr, peer: u16, disk: &Path) -> Launch {
        let mut args = words(&["start"]);
        args.extend(identity);
        args.extend([
            format!("--data-dir={}", disk.display()),
            format!("--client-addr={host}:{}", self.client_port),
            format!("--peer-addr={host}:{peer}"),
        ]);
        if self.set_up.has_backup {
            args.push(format!("--backup-to={}", self.archive().display()));
        }
        args.extend(words(&CHEAP));
        args.extend(self.flags.iter().cloned());
        self.program(args, disk.with_extension("log"))
    }

    fn program(&self, args: Vec<String>, log: PathBuf) -> Launch {
        Launch {
            program: self.programs.holdfast.clone(),
            args: args.into_iter().map(OsString::from).collect(),
            withheld: words(&["HOLDFAST_", "ETCD"]),
            env: Vec::new(),
            log,
            descriptors_max: None,
        }
    }

    /// Starts a machine's node, unless it runs.
    pub fn start(&mut self, at: usize) -> anyhow::Result<()> {
        let machine = &self.machines[at];
        if machine.is_running() {
            return Ok(());
        }
        let (number, host) = (machine.number, machine.host);
        let port = match self.relays {
            Some(_) => self.relayed_port,
            None => self.peer_port,
        };
        let identity = self.identity(at, &self.hosts());
        let mut launch = self.launch_with(identity, host, port, &machine.disk);
        if let Some(preload) = &self.preload {
            launch.env = preload.environment(number, &machine.disk);
        }
        let process = Process::spawn(&launch)?;
        let machine = &mut self.machines[at];
        if let Some(relays) = &self.relays {
            relays.owners.insert(number, process.id());
            relays.links.set_down(number, false);
            if machine.relay.is_none() {
                let front = Front {
                    node: number,
                    addr: (host, port).into(),
                    openers: Openers::Nodes(relays.owners.clone()),
                    links: relays.links.clone(),
                    log: relays.log.clone(),
                    seed: number,
                };
                let listener = TcpListener::bind((host, self.peer_port))?;
                machine.relay = Some(Proxy::start(listener, front)?);
            }
        }
        machine.process = Some(process);
        Ok(())
    }

    pub fn start_all(&mut self) -> anyhow::Result<()> {
        self.members().into_iter().try_for_each(|at| self.start(at))
    }

    /// Kills a machine's node.
    pub fn stop(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.process = None;
        if let Some(relays) = &self.relays {
            relays.owners.remove(machine.number);
            relays.links.set_down(machine.number, true);
        }
    }

    pub fn stop_all(&mut self) {
        (0..self.machines.len()).for_each(|at| self.stop(at));
    }

    /// Cuts a node off from its peers. Clients still reach it.
    pub fn cut(&self, at: usize) -> anyhow::Result<()> {
        let relays = self.relays.as_ref().context("the site has no relays")?;
        let number = self.machines[at].number;
        let others = (1..=MACHINES_MAX).filter(|other| *other != number);
        let links = others.flat_map(|other| both_ways(number, other));
        let faults: Vec<_> = links.map(|link| (link, CUT)).collect();
        Ok(relays.links.set(&faults)?)
    }

    pub fn heal(&self) {
        if let Some(relays) = &self.relays {
            relays.links.heal();
        }
    }

    pub fn set_clocks(&self, offset_seconds: i32) -> anyhow::Result<()> {
        let preload = self.preload.as_ref().context("the site has no clocks")?;
        let fault = ClockFault {
            offset_seconds: offset_seconds.into(),
            drift: 0.0,
        };
        (1..=MACHINES_MAX).try_for_each(|number| Ok(preload.set_clock(number, fault)?))
    }

    /// Returns the flags that give a tool root's certificate. Each flag's name begins with `prefix`.
    pub fn tls_flags(&self, prefix: &str) -> Vec<String> {
        let ca = self.desk().join("ca");
        let files = [
            ("cacert", "ca.pem"),
            ("cert", "root.pem"),
            ("key", "root-key.pem"),
        ];
        let files = files.into_iter().filter(|_| self.set_up.has_tls);
        files
            .map(|(flag, file)| format!("--{prefix}{flag}={}", ca.join(file).display()))
            .collect()
    }

    /// Starts `holdfast proxy`. It serves without TLS.
    pub fn start_proxy(&mut self) -> anyhow::Result<()> {
        let host = self.take_host();
        let address = self.client_address(host);
        let endpoints: Vec<String> = self.hosts().iter().map(|it| self.client_url(*it)).collect();
        let mut args = words(&["proxy", "--listen", &address.to_string()]);
        args.push(format!("--endpoints={}", endpoints.join(",")));
        args.extend(self.tls_flags(""));
        let process = Process::spawn(&self.program(args, self.dir.join("proxy.log")))?;
        self.proxy = Some((address, process));
        Ok(())
    }

    pub fn proxy(&self) -> Option<SocketAddr> {
        self.proxy.as_ref().map(|(address, _)| *address)
    }
}

fn both_ways(one: u64, other: u64) -> [Link; 2] {
    [(one, other), (other, one)].map(|(from, to)| Link {
        from: End::Node(from),
        to: End::Node(to),
    })
}

pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the paths of all files below `dir`, relative to it and sorted. A missing directory has none.
pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files.extend(files_below(&entry.path()).iter().map(|it| name.join(it)));
        } else {
            files.push(name);
        }
    }
    files.sort();
    files
}

/// Copies a directory over another one. A file that vanishes meanwhile is left out.
pub fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| text(from))? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to)?;
        } else if let Err(error) = fs::copy(&from, &to)
            && from.exists()
        {
            return Err(error).with_context(|| text(&from));
        }
    }
    Ok(())
}
