//! Configures the client for Azure Blob Storage, and finds its keys.

use std::sync::Arc;

use dqlitepy_base::failure::{Failure, Result};
use object_store::ObjectStore;
use object_store::azure::{AzureAccessKey, AzureCredential, MicrosoftAzureBuilder, split_sas};

use super::keys::{self, FORM, Issued, Provider, Source, ask, oauth_token};
use super::network::{Network, endpoint};
use super::transport::{Transport, no_retries};
use super::variables::variable;

const TOKEN_SERVICE: &str = "https://login.microsoftonline.com";
const METADATA_SERVICE: &str = "http://169.254.169.254/metadata/identity/oauth2/token";
/// The service for which access tokens are requested.
const RESOURCE: &str = "https://storage.azure.com/";

pub(super) fn client(container: &str) -> Result<Arc<dyn ObjectStore>> {
    let account = variable(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]);
    let account = account.filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric()));
    let account = account.ok_or_else(|| Failure::new("AZURE_STORAGE_ACCOUNT must name the storage account"))?;
    let url =
        variable(&["AZURE_STORAGE_ENDPOINT"]).unwrap_or_else(|| format!("https://{account}.blob.core.windows.net"));
    let transport = Transport::new(Network::new(None)?, None);
    let builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_endpoint(endpoint("AZURE_STORAGE_ENDPOINT", &url)?)
        .with_credentials(Provider::new(key_source(transport.clone())?))
        .with_http_connector(transport)
        .with_retry(no_retries());
    let client = builder.build().map_err(|error| Failure::new(error.to_string()))?;
    Ok(Arc::new(client))
}

/// Chooses where the keys come from, without contacting any service.
fn key_source(transport: Transport) -> Result<Source<AzureCredential>> {
    if let Some(key) = variable(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"]) {
        let key = AzureAccessKey::try_new(key.trim()).map_err(|_| Failure::new("AZURE_STORAGE_KEY is not Base64"))?;
        return Ok(Box::new(move || {
            Ok(Issued::lasting(AzureCredential::AccessKey(key.clone())))
        }));
    }
    if let Some(token) = variable(&["AZURE_STORAGE_SAS_TOKEN"]) {
        let pairs = split_sas(token.trim());
        let pairs = pairs.map_err(|_| Failure::new("AZURE_STORAGE_SAS_TOKEN is not a shared access signature"))?;
        return Ok(Box::new(move || {
            Ok(Issued::lasting(AzureCredential::SASToken(pairs.clone())))
        }));
    }
    let tokens = token_source(transport)?;
    Ok(Box::new(move || Ok(tokens()?.map(AzureCredential::BearerToken))))
}

/// Returns the source for the access tokens of an application, a pod or this cloud host.
fn token_source(transport: Transport) -> Result<Source<String>> {
    let client = variable(&["AZURE_CLIENT_ID"]);
    let (secret, token_file) = (
        variable(&["AZURE_CLIENT_SECRET"]),
        variable(&["AZURE_FEDERATED_TOKEN_FILE"]),
    );
    if secret.is_none() && token_file.is_none() {
        if !keys::may_ask_metadata_service()? {
            return Err(keys::missing("AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN"));
        }
        let mut query = vec![("api-version", "2018-02-01"), ("resource", RESOURCE)];
        query.extend(client.as_deref().map(|client| ("client_id", client)));
        let url = format!("{METADATA_SERVICE}?{}", keys::form(&query));
        return Ok(Box::new(move || {
            oauth_token(&ask(&transport, "GET", &url, &[("metadata", "true")], "")?)
        }));
    }
    let (Some(client), Some(tenant)) = (client, variable(&["AZURE_TENANT_ID"])) else {
        return Err(Failure::new("AZURE_CLIENT_ID or AZURE_TENANT_ID is not set"));
    };
    let service = variable(&["AZURE_AUTHORITY_HOST"]);
    let service = endpoint("AZURE_AUTHORITY_HOST", service.as_deref().unwrap_or(TOKEN_SERVICE))?;
    let (url, scope) = (
        format!("{service}/{tenant}/oauth2/v2.0/token"),
        format!("{RESOURCE}.default"),
    );
    Ok(Box::new(move || {
        let token = token_file.as_deref().map(keys::read_file).transpose()?;
        let mut fields = vec![
            ("grant_type", "client_credentials"),
            ("client_id", &client),
            ("scope", &scope),
        ];
        match &token {
            Some(token) => fields.extend([
                (
                    "client_assertion_type",
                    "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
                ),
                ("client_assertion", token),
            ]),
            None => fields.extend(secret.as_deref().map(|secret| ("client_secret", secret))),
        }
        oauth_token(&ask(&transport, "POST", &url, &[FORM], &keys::form(&fields))?)
    }))
}
