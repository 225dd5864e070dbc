//! Renews a running node's certificates when the file of its secret changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::Result;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::{TlsSecrets, tls_files};

use super::service::Service;

const LOOK: Duration = Duration::from_secs(1);

pub(super) fn follow(service: &Arc<Service>, file: Secret, mut used: TlsSecrets, directory: PathBuf) -> Result<()> {
    // A variable or a pipe cannot change.
    if !Path::new(file.expose()).is_file() {
        return Ok(());
    }
    let (mut last, mut logged) = (None, None);
    service.repeat("secret", LOOK, move |service| {
        let read = TlsSecrets::read(&file);
        // Only a content that is seen twice counts, because `cp` and `scp` write into the file.
        let content = read.as_ref().ok().map(TlsSecrets::file_content);
        if last.replace(content.clone()) != Some(content) {
            return;
        }
        let renewed = read.and_then(|secrets| {
            if secrets != used {
                tls_files::renew(&secrets, &directory)?;
                if !secrets.all().any(|secret| *secret == used.signing) {
                    log::warn!(
                        "the secret was replaced without a rotation, so members with the former one are refused"
                    );
                }
                used = secrets;
            }
            Ok(())
        });
        let problem = renewed.err().map(|failure| failure.message);
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            log::warn!("the node keeps its certificates: {problem}");
        }
        service.edit_note(|note| note.has_bad_secret = problem.is_some());
        logged = problem;
    })
}
