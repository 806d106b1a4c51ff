//! Reads a state from a history although some of its objects are damaged.
//!
//! An older base and the changes after it lead to the same state as a newer base. Sets of changes of two leaders can
//! overlap. So a damaged object is left out, and the state is read again. The result is never an older state.

use crate::{
    Contents, Error, Source,
    archive::{At, History, Object},
    limits,
};

/// A state of an archive that was read and checked.
pub struct Checked {
    /// The state.
    pub source: Source,
    /// What it holds.
    pub contents: Vec<Contents>,
    /// Why objects were left out.
    pub passed_over: Vec<Error>,
}

impl History {
    /// Reads and checks a state on any way that leads to it. `progress` is told the number of keys so far.
    pub async fn checked(&self, at: At, mut progress: impl FnMut(u64)) -> Result<Checked, Error> {
        let mut route = self.route(at, &[]).await?;
        route.refuse_gap(self)?;
        let needed = route.end();
        let (mut left_out, mut passed_over) = (Vec::<Object>::new(), Vec::new());
        let reachable = loop {
            let base = route.base.clone();
            let changes = route.changes.clone();
            let read = async {
                let source = Source::from(route.replay(self).await?);
                let contents = source.check(&mut progress).await?;
                Ok::<_, Error>((source, contents))
            };
            let error = match read.await {
                Ok((source, contents)) => {
                    return Ok(Checked {
                        source,
                        contents,
                        passed_over,
                    });
                }
                Err(error) => error,
            };
            let is_named = |object: &Object| matches!(&error, Error::Object { name, .. } if *name == self.name_of(object));
            left_out.push(changes.into_iter().find(is_named).unwrap_or(base));
            passed_over.push(error);
            if left_out.len() > limits::OBJECTS_PASSED_OVER_MAX {
                break None;
            }
            route = match self.route(at, &left_out).await {
                Ok(other) if other.end() >= needed => other,
                other => break other.ok().map(|it| it.end()),
            };
        };
        let first = passed_over.swap_remove(0);
        Err(match reachable.filter(|_| first.is_damage()) {
            Some(end) => Error::Missing(format!(
                "{first}; --at {end} restores the last state before the damage"
            )),
            None => first,
        })
    }
}
