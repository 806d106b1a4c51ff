//! Reads and checks a backup before a restore is planned. It changes nothing, and leaves every choice to `choice.rs`.

mod later_settings;
mod listing;

use holdfast_backup::{
    Contents, Source,
    archive::{Archive, At, Outline, catalog::Entry, cluster_of, group_of},
    time,
};
use holdfast_proto::v1::{BackupHeader, Keyspace};

use self::{later_settings::LaterSettings, listing::list};
use crate::{
    Backup, Error, Live, Request, Saved, Users,
    choice::{self, Chosen, Manifest},
    live, users,
};

/// A checked backup, and the sources from which its records can be read.
#[derive(Default)]
pub struct Survey {
    /// What the backup holds.
    pub backup: Backup,
    /// The sources of the records, indexed by [`Saved::source`].
    pub sources: Vec<Source>,
}

/// A callback that receives the number of keys checked so far.
pub type Progress<'a> = &'a mut (dyn FnMut(u64) + Send);

/// Selects the keyspaces of a snapshot file. `contents` is the result of verifying that file.
pub fn of_file(
    source: Source,
    mut contents: Vec<Contents>,
    request: &Request,
) -> Result<Survey, Error> {
    let mut backup = Backup::default();
    let renamed = request.name.as_ref().or(request.keyspace.as_ref());
    match source.accounts() {
        Some(etcd) => backup.set_accounts(users::of_etcd(
            etcd,
            renamed.map_or("default", String::as_str),
        )),
        None => backup.set_accounts_of(contents.iter()),
    }
    let names: Vec<String> = contents.iter().map(|it| it.header.name.clone()).collect();
    // An etcd snapshot has no keyspaces, so the selected one is only the destination of its keys.
    if let Some(selected) = request.keyspace.as_ref().filter(|_| !source.is_of_etcd()) {
        contents.retain(|it| it.header.name == *selected);
    }
    let is_clear = contents.len() == 1 || (contents.len() > 1 && request.name.is_none());
    if !is_clear && request.users != Users::Only {
        return Err(Error::Usage(format!(
            "the backup has the keyspaces {names:?}; choose one with --keyspace, and give it a new name with --as"
        )));
    }
    backup.is_single_snapshot = contents.len() == 1;
    for contents in contents {
        let header = &contents.header;
        let (revision, time) = (header.revision, time::show(header.time_ms));
        let settings = header.settings.clone().unwrap_or_default();
        backup.keyspaces.push(Saved {
            target: renamed.unwrap_or(&header.name).clone(),
            source: Some(0),
            origin: format!("a snapshot of revision {revision} from {time}"),
            later_settings: vec![settings.clone()],
            settings,
            contents,
            ..Saved::default()
        });
    }
    Ok(Survey {
        backup,
        sources: vec![source],
    })
}

/// Checks the replaced keyspaces that a restore has kept, before it is undone. `open` returns a keyspace's snapshot.
pub async fn of_kept(
    names: &[String],
    live: &Live,
    open: impl Fn(&str) -> Source,
    progress: Progress<'_>,
) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    for name in names {
        let record = kept(name, live)?;
        if survey
            .backup
            .keyspaces
            .iter()
            .any(|it| it.target == record.kept_from)
        {
            return Err(Error::Usage(format!(
                "two of these keyspaces were both {:?}",
                record.kept_from
            )));
        }
        let source = open(name);
        let mut contents = source
            .check(&mut *progress)
            .await?
            .pop()
            .unwrap_or_default();
        // The header has the time at which this snapshot was taken, and not the time of its data.
        contents.header.time_ms = 0;
        survey.backup.keyspaces.push(Saved {
            target: record.kept_from.clone(),
            contents,
            source: Some(survey.sources.len()),
            origin: crate::live::origin_of_undo(name),
            settings: record.settings.clone().unwrap_or_default(),
            is_kept: true,
            ..Saved::default()
        });
        survey.sources.push(source);
    }
    survey.backup.was_protected = Some(live.accounts.is_enabled);
    Ok(survey)
}

fn kept<'a>(name: &str, live: &'a Live) -> Result<&'a Keyspace, Error> {
    let kept = || {
        live.keyspaces
            .values()
            .map(|it| &it.record)
            .filter(|it| it.is_kept())
    };
    kept().find(|it| it.name == name).ok_or_else(|| {
        let names: Vec<_> = kept().map(|it| &it.name).collect();
        Error::Refused(format!(
            "no restore has kept a keyspace {name:?}; those that are still kept are {names:?}"
        ))
    })
}

/// Returns the history that a request selects for its one keyspace, and the point in time to read from it.
pub async fn history(
    archive: &Archive,
    live: &Live,
    request: &Request,
) -> Result<(Outline, At), Error> {
    let listing = list(archive, request).await?;
    let chosen = choice::choose(&listing, live, request)?.keyspaces.pop();
    let chosen = chosen.expect("a request for one keyspace gets it, or is refused");
    Ok((chosen.outline.clone(), chosen.at))
}

/// Chooses what to restore from an archive, and reads and checks it.
pub async fn of_archive(
    archive: &Archive,
    live: &Live,
    request: &Request,
    progress: Progress<'_>,
) -> Result<Survey, Error> {
    let listing = list(archive, request).await?;
    let mut choice = choice::choose(&listing, live, request)?;
    let mut reader = Reader {
        archive,
        manifest: choice.manifest,
        live,
        later: LaterSettings::new(archive),
        survey: Survey::default(),
    };
    let mut states = Vec::new();
    for chosen in std::mem::take(&mut choice.keyspaces) {
        let target = request.name.as_deref().unwrap_or(chosen.keyspace);
        let saved = reader.read(&chosen, target, &mut *progress).await?;
        choice.check_header(&saved.contents.header)?;
        states.push(saved.contents.clone());
        reader.survey.backup.keyspaces.push(saved);
    }
    for (name, entry) in &choice.empty {
        reader.add_empty(choice.cluster, name, entry).await?;
    }
    for (keyspace, number) in &reader.later.missing {
        choice.lacks_last_settings(keyspace, *number)?;
    }
    let backup = &mut reader.survey.backup;
    match &choice.manifest.catalog {
        Some(catalog) => backup.set_accounts(catalog.accounts.clone()),
        None => backup.set_accounts_of(states.iter()),
    }
    // A catalog that is older than the keys must not hide that authentication protected these keys.
    for state in states
        .iter()
        .filter(|it| choice.has_later_users(&it.header))
    {
        backup.was_protected = backup.was_protected.max(state.header.was_protected);
    }
    backup.cluster = Some(choice.cluster.to_owned());
    backup.left_out = choice.left_out;
    backup.warnings.extend(choice.warnings);
    Ok(reader.survey)
}

struct Reader<'a> {
    archive: &'a Archive,
    manifest: &'a Manifest,
    live: &'a Live,
    later: LaterSettings<'a>,
    survey: Survey,
}

impl Reader<'_> {
    /// Reads and checks the state of one keyspace, and adds its source to the survey.
    async fn read(
        &mut self,
        chosen: &Chosen<'_>,
        target: &str,
        progress: Progress<'_>,
    ) -> Result<Saved, Error> {
        let (name, id) = (chosen.keyspace, &chosen.outline.id);
        let (cluster, group) = (cluster_of(id), group_of(id));
        let checked = self
            .archive
            .history(name, id)
            .checked(chosen.at, progress)
            .await?;
        let passed_over = checked.passed_over.iter();
        let warnings =
            passed_over.map(|error| format!("{error}; the same state was read from other objects"));
        self.survey.backup.warnings.extend(warnings);
        let contents = checked.contents.into_iter().next().unwrap_or_default();
        let in_base = contents.header.settings.clone().unwrap_or_default();
        let later_settings = match self.live.writer_of(name, id) {
            Some(keyspace) => vec![keyspace.settings()],
            None => {
                let found = self
                    .later
                    .of(cluster, name, group, chosen.outline.began_ms)
                    .await?;
                found.or_in_base(in_base)
            }
        };
        let then = self.manifest.entry(name);
        let then = then.filter(|it| it.may_be_of(group)).map(|it| &it.settings);
        let saved = Saved {
            target: target.to_owned(),
            source: Some(self.survey.sources.len()),
            history: Some(id.clone()),
            archived_through: chosen.outline.newest.through,
            origin: live::origin(id, contents.header.revision),
            seen: highest(self.archive, target, cluster, self.live).await?,
            settings: then.unwrap_or(&later_settings[0]).clone(),
            later_settings,
            is_kept: false,
            remark: chosen.remark.clone(),
            contents,
        };
        self.survey.sources.push(checked.source);
        Ok(saved)
    }

    /// Adds a keyspace that had never been written.
    async fn add_empty(&mut self, cluster: &str, name: &str, entry: &Entry) -> Result<(), Error> {
        let since_ms = self.manifest.written_ms;
        let later = self
            .later
            .of(cluster, name, entry.group_id, since_ms)
            .await?;
        let header = BackupHeader {
            name: name.to_owned(),
            revision: 1,
            ..Default::default()
        };
        self.survey.backup.keyspaces.push(Saved {
            target: name.to_owned(),
            contents: Contents {
                header,
                ..Default::default()
            },
            origin: format!("the settings of cluster {cluster}"),
            seen: highest(self.archive, name, cluster, self.live).await?,
            settings: entry.settings.clone(),
            later_settings: later.or_in_base(entry.settings.clone()),
            ..Saved::default()
        });
        Ok(())
    }
}

/// Returns the highest revision that the source or this cluster has archived for a name, and the time of that revision.
async fn highest(
    archive: &Archive,
    keyspace: &str,
    source: &str,
    live: &Live,
) -> Result<(i64, u64), Error> {
    let mut highest = (0, 0);
    for history in archive.histories(keyspace).await? {
        if (cluster_of(history.id()) == source || live.is_own(history.id()))
            && let Some(object) = history.newest_object().await?
        {
            highest = highest.max((object.through, object.time_ms));
        }
    }
    Ok(highest)
}
