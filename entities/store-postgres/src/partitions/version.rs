//! The versions of Citus on which the store runs.

use ordu::store::{StoreError, StoreErrorKind};

use crate::pool::Pool;
use crate::schema::select;

const OLDEST: [u32; 3] = [13, 2, 0];

/// Under generic plans, these leak about 40 kB for each statement that a worker runs itself.
const LEAKING: [[u32; 3]; 4] = [[13, 2, 1], [13, 2, 2], [14, 0, 0], [14, 0, 1]];

/// Fails unless the database has a supported version of the extension.
pub(crate) async fn check(pool: &Pool) -> Result<(), StoreError> {
    let query = "SELECT current_setting('citus.version') FROM pg_extension WHERE extname = 'citus'";
    let version = pool.run(async |client, _| select(client, query).await).await?;
    judge(version.as_deref())
        .map_err(|reason| StoreError::with_kind(StoreErrorKind::Mismatch, reason))
}

fn judge(version: Option<&str>) -> Result<(), String> {
    let version = version.ok_or(
        "its database lacks Citus; run `CREATE EXTENSION citus` on each server, or remove \
         `citus=on` from the URL",
    )?;
    let mut parts = version.split(|character: char| !character.is_ascii_digit());
    let numbers = [(); 3].map(|()| parts.next().and_then(|part| part.parse().ok()).unwrap_or(0));
    if numbers < OLDEST {
        Err(format!("Citus {version} is too old; use 13.2.0"))
    } else if LEAKING.contains(&numbers) {
        Err(format!("Citus {version} leaks memory with each statement of this store; use 13.2.0"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_leaking_versions_are_refused() {
        assert!(judge(Some("9.5.12")).unwrap_err().contains("too old"));
        assert!(judge(Some("13.2.2")).unwrap_err().contains("leaks"));
        assert_eq!([judge(Some("13.2.0")), judge(Some("15.0devel"))], [Ok(()), Ok(())]);
    }
}
