//! The state directory: which database in it is current, and how that database is replaced.
//!
//! ```text
//!   <dir>/CURRENT         "db-3 lsm-tree\n", replaced atomically: the only thing that makes a database valid
//!   <dir>/db-3/           the engine's files
//!   <dir>/db-4/           a database that is being built (a copy of the state for another engine)
//!   <dir>/db-4.building   marks db-4 as unfinished; the next opening removes both
//!   <dir>/DAMAGED         describes damage that a read found; the next opening moves the database aside
//!   <dir>/broken-1/       an unusable database that was moved aside; never deleted by a node
//!   <dir>/group-7/        the older layout, see [`import`]
//! ```
//!
//! The marker distinguishes an unfinished database, which is worthless, from one whose CURRENT was lost. An operator
//! may want to inspect the latter.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    StateError, catalogue,
    file_ops::{at, remove_dir, sync_dir},
    import,
};
use crate::{
    engine::{Engine, EngineError, OpenEngine},
    lsm_engine, sled_engine,
};

pub(super) const CURRENT: &str = "CURRENT";
const CURRENT_NEW: &str = "CURRENT.new";
const DAMAGED: &str = "DAMAGED";
const BUILDING: &str = "building";
const BROKEN: &str = "broken-";

/// An unusable database that was moved to another directory and replaced by an empty one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedAside {
    /// The directory that now holds the unusable database.
    pub path: PathBuf,
    /// Why the database could not be used.
    pub reason: String,
}

/// The state directory, which holds numbered databases (`db-N`).
pub(super) struct Directory {
    dir: PathBuf,
    next: u64,
}

/// A new database that a restart ignores until [`Directory::commit`] is called.
pub(super) struct Unfinished {
    pub(super) engine: Box<dyn Engine>,
    number: u64,
    engine_name: &'static str,
}

/// The result of [`Directory::open`]: the directory, its current database, and any database that was moved aside.
type Found = (Directory, Box<dyn Engine>, Option<MovedAside>);

enum Present {
    Nothing,
    Current { number: u64, engine: String },
    Unusable(String),
}

impl Directory {
    /// Opens the current database, or creates one. A database of another engine or of the older layout (one database
    /// per group) is converted first. An unusable database is moved aside and replaced by an empty one.
    pub(super) fn open(dir: &Path, opener: &dyn OpenEngine) -> Result<Found, StateError> {
        fs::create_dir_all(dir).map_err(at(dir))?;
        let existing = Self::clean(dir)?;
        let found = Self::find_current(dir, &existing)?;
        let newest = existing.last().copied().unwrap_or(0);
        let mut directory = Directory {
            dir: dir.to_path_buf(),
            next: newest + 1,
        };
        let reason = match found {
            Present::Nothing => {
                let new = directory.begin(opener)?;
                import::older_layout(dir, &*new.engine)?;
                let engine = directory.commit(new)?;
                import::remove_older_layout(dir)?;
                return Ok((directory, engine, None));
            }
            Present::Current { number, engine } => {
                // A killed process may have renamed `CURRENT` without syncing the directory.
                sync_dir(dir)?;
                match directory.open_current(number, &engine, opener) {
                    Ok(engine) => {
                        // Delete the other databases only now, after the current one has opened.
                        import::remove_older_layout(dir)?;
                        for &old in existing.iter().filter(|&&old| old != number) {
                            remove_dir(&directory.path(old))?;
                        }
                        return Ok((directory, engine, None));
                    }
                    Err(StateError::Engine(error)) if error.is_damage() => error.to_string(),
                    Err(error) => return Err(error),
                }
            }
            Present::Unusable(reason) => reason,
        };
        let (engine, moved) = directory.start_over(reason, opener)?;
        Ok((directory, engine, Some(moved)))
    }

    fn open_current(
        &mut self,
        number: u64,
        engine: &str,
        opener: &dyn OpenEngine,
    ) -> Result<Box<dyn Engine>, StateError> {
        let path = self.path(number);
        let open = |opener: &dyn OpenEngine| -> Result<_, StateError> {
            let engine = opener.open(&path)?;
            catalogue::read_format(&path, &*engine)?;
            Ok(engine)
        };
        if engine == opener.name() {
            return open(opener);
        }
        let old = opener_named(engine, &path)?;
        let source = open(&*old)?;
        let new = self.begin(opener)?;
        import::copy(&*source, &*new.engine, &[])?;
        drop(source);
        let engine = self.commit(new)?;
        remove_dir(&path)?;
        Ok(engine)
    }

    /// Moves every database aside and creates an empty one.
    pub(super) fn start_over(
        &mut self,
        reason: String,
        opener: &dyn OpenEngine,
    ) -> Result<(Box<dyn Engine>, MovedAside), StateError> {
        // Until `CURRENT` is replaced, it names a database that no longer exists. So after a crash here, the next start
        // repeats this step and still reports that the state was lost.
        let path = self.move_aside(None)?;
        tracing::error!(path = %path.display(), %reason, "database unusable: moved aside, starting empty");
        let new = self.begin(opener)?;
        let engine = self.commit(new)?;
        Ok((engine, MovedAside { path, reason }))
    }

    /// Creates a database with the records that `fill` writes, and makes it current. Moves all others aside.
    pub(super) fn replace(
        dir: &Path,
        opener: &dyn OpenEngine,
        fill: impl FnOnce(&dyn Engine) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let existing = Self::clean(dir)?;
        // `CURRENT` may name a lost database. With that number, an unfinished database would be current after a crash.
        let named = read(&dir.join(CURRENT))?.and_then(|text| Some(parse_current(&text)?.0));
        let mut directory = Directory {
            dir: dir.to_path_buf(),
            next: existing.last().copied().max(named).unwrap_or(0) + 1,
        };
        let new = directory.begin(opener)?;
        fill(&*new.engine)?;
        directory.move_aside(Some(new.number))?;
        directory.commit(new).map(drop)
    }

    /// Creates a database that becomes current with [`Directory::commit`]. After a crash before that, it is removed.
    fn begin(&mut self, opener: &dyn OpenEngine) -> Result<Unfinished, StateError> {
        let number = self.next;
        self.next += 1;
        let marker = self.marker(number);
        File::create(&marker)
            .and_then(|file| file.sync_all())
            .map_err(at(&marker))?;
        sync_dir(&self.dir)?;
        let path = self.path(number);
        fs::create_dir(&path).map_err(at(&path))?;
        Ok(Unfinished {
            engine: opener.open(&path)?,
            number,
            engine_name: opener.name(),
        })
    }

    /// Makes `new` the current database, durably.
    fn commit(&self, new: Unfinished) -> Result<Box<dyn Engine>, StateError> {
        new.engine.sync()?;
        let unnamed = self.dir.join(CURRENT_NEW);
        let current = self.dir.join(CURRENT);
        let write = || -> io::Result<()> {
            let mut file = File::create(&unnamed)?;
            file.write_all(format!("db-{} {}\n", new.number, new.engine_name).as_bytes())?;
            file.sync_all()
        };
        write().map_err(at(&unnamed))?;
        fs::rename(&unnamed, &current).map_err(at(&current))?;
        sync_dir(&self.dir)?;
        let marker = self.marker(new.number);
        fs::remove_file(&marker).map_err(at(&marker))?;
        Ok(new.engine)
    }

    /// Removes the databases that a crash left unfinished. Returns the numbers of the remaining ones.
    fn clean(dir: &Path) -> Result<BTreeSet<u64>, StateError> {
        let current = match read(&dir.join(CURRENT))? {
            Some(text) => parse_current(&text).map(|(number, _)| number),
            None => None,
        };
        let mut existing = BTreeSet::new();
        let mut building = BTreeSet::new();
        for entry in fs::read_dir(dir).map_err(at(dir))? {
            let name = entry.map_err(at(dir))?.file_name();
            let Some(name) = name.to_str() else { continue };
            match name.split_once('.') {
                Some((name, BUILDING)) => building.extend(parse_database(name)),
                Some(_) => {}
                None => existing.extend(parse_database(name)),
            }
        }
        for number in building {
            if current != Some(number) {
                remove_dir(&dir.join(format!("db-{number}")))?;
                existing.remove(&number);
            }
            // Remove the marker last, so that the cleanup is repeated after a crash.
            let marker = dir.join(format!("db-{number}.{BUILDING}"));
            fs::remove_file(&marker).map_err(at(&marker))?;
        }
        Ok(existing)
    }

    fn find_current(dir: &Path, existing: &BTreeSet<u64>) -> Result<Present, StateError> {
        if let Some(reason) = read(&dir.join(DAMAGED))? {
            return Ok(Present::Unusable(reason.trim_end().to_owned()));
        }
        let Some(text) = read(&dir.join(CURRENT))? else {
            return Ok(match existing.last() {
                None => Present::Nothing,
                Some(n) => Present::Unusable(format!("db-{n} is there, but no CURRENT names it")),
            });
        };
        Ok(match parse_current(&text) {
            Some((number, engine)) if existing.contains(&number) => Present::Current {
                number,
                engine: engine.to_owned(),
            },
            Some((number, _)) => {
                Present::Unusable(format!("CURRENT names db-{number}, which is not there"))
            }
            None => Present::Unusable("CURRENT does not name a database".into()),
        })
    }

    fn move_aside(&self, except: Option<u64>) -> Result<PathBuf, StateError> {
        let mut n = 1;
        let broken = loop {
            let path = self.dir.join(format!("{BROKEN}{n}"));
            match fs::create_dir(&path) {
                Ok(()) => break path,
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => n += 1,
                Err(e) => return Err(at(&path)(e)),
            }
        };
        let current = self.dir.join(CURRENT);
        match fs::copy(&current, broken.join(CURRENT)) {
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(at(&current)(e)),
        }
        for entry in fs::read_dir(&self.dir).map_err(at(&self.dir))? {
            let name = entry.map_err(at(&self.dir))?.file_name();
            let number = name.to_str().and_then(parse_database);
            if number.is_some() && number != except {
                let path = self.dir.join(&name);
                fs::rename(&path, broken.join(&name)).map_err(at(&path))?;
            }
        }
        sync_dir(&broken)?;
        // Move the `DAMAGED` file last, so that the next start still finds it after a crash.
        let mark = self.dir.join(DAMAGED);
        match fs::rename(&mark, broken.join(DAMAGED)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(at(&mark)(e)),
            _ => {}
        }
        sync_dir(&self.dir)?;
        Ok(broken)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("db-{number}"))
    }

    fn marker(&self, number: u64) -> PathBuf {
        self.dir.join(format!("db-{number}.{BUILDING}"))
    }
}

/// Returns the engine that `CURRENT` names for the directory `database`.
pub(super) fn opener_named(
    engine: &str,
    database: &Path,
) -> Result<Arc<dyn OpenEngine>, StateError> {
    if let Some(opener) = import::opener(engine) {
        return Ok(opener);
    }
    let path = database.with_file_name(CURRENT);
    // `CURRENT` has no checksum, so only the files tell a damaged name from the engine of a newer program.
    if sled_engine::holds_database(database)? || lsm_engine::holds_database(database)? {
        let reason = format!("it names the engine {engine:?}, but the files are of another one");
        return Err(EngineError::Corrupt { path, reason }.into());
    }
    let engine = engine.to_owned();
    Err(StateError::UnknownEngine { path, engine })
}

/// Returns the directory of the current database and the name of its engine, or `None` if there is none. Changes
/// nothing.
pub(super) fn current(dir: &Path) -> Result<Option<(PathBuf, String)>, StateError> {
    if !dir.try_exists().map_err(at(dir))? {
        return Ok(None);
    }
    let mut existing = BTreeSet::new();
    for entry in fs::read_dir(dir).map_err(at(dir))? {
        let name = entry.map_err(at(dir))?.file_name();
        existing.extend(name.to_str().and_then(parse_database));
    }
    match Directory::find_current(dir, &existing)? {
        Present::Nothing => Ok(None),
        Present::Current { number, engine } => Ok(Some((dir.join(format!("db-{number}")), engine))),
        Present::Unusable(reason) => {
            let marked = Some(dir.join(DAMAGED)).filter(|mark| mark.exists());
            let path = marked.unwrap_or_else(|| dir.join(CURRENT));
            Err(EngineError::Corrupt { path, reason }.into())
        }
    }
}

/// Returns the finished databases in `dir`, followed by those that were moved aside. Changes nothing.
pub(super) fn all_databases(dir: &Path) -> Result<Vec<PathBuf>, StateError> {
    let list = |dir: &Path, is_wanted: fn(&str) -> bool| -> Result<Vec<PathBuf>, StateError> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(dir).map_err(at(dir))? {
            let entry = entry.map_err(at(dir))?;
            if entry.file_name().to_str().is_some_and(is_wanted) {
                paths.push(entry.path());
            }
        }
        paths.sort();
        Ok(paths)
    };
    if !dir.try_exists().map_err(at(dir))? {
        return Ok(Vec::new());
    }
    let is_database = |name: &str| parse_database(name).is_some();
    let mut databases = list(dir, is_database)?;
    databases.retain(|path| !path.with_extension(BUILDING).exists());
    for broken in list(dir, |name| name.starts_with(BROKEN))? {
        databases.extend(list(&broken, is_database)?);
    }
    Ok(databases)
}

/// Writes the `DAMAGED` file, which makes the next start move the database in `dir` aside.
pub(super) fn mark_damaged(dir: &Path, reason: &str) -> io::Result<()> {
    let path = dir.join(DAMAGED);
    let mut file = File::create(&path)?;
    file.write_all(reason.as_bytes())?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Reads a small file as text. Returns `None` if it does not exist.
fn read(path: &Path) -> Result<Option<String>, StateError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(at(path)(e)),
    }
}

/// Parses `db-<n> <engine>\n` into the database's number and the engine's name.
fn parse_current(text: &str) -> Option<(u64, &str)> {
    let (name, engine) = text.strip_suffix('\n')?.split_once(' ')?;
    Some((parse_database(name)?, engine))
}

/// Parses the directory name `db-<n>` into its number.
fn parse_database(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("db-")?;
    if digits.is_empty() || digits.len() > 18 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}
