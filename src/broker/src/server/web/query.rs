//! The query string of a request, and the paging of tables.

use std::collections::BTreeMap;
use std::str::FromStr;

use hyper::{Request, StatusCode};
use quorumlog_api::{Reason, reasons};
use quorumlog_store::StoreError;
use serde_json::{Value, json};

/// The number of rows in one page of a table.
pub(super) const PAGE_ROWS: usize = 50;

/// The reason why a query of the web page has no result.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.reason())]
pub(super) enum QueryError {
    NotANumber(&'static str),
    NotFound(Reason),
    TooManyQueues(usize),
    NoMessage,
    ContentHidden,
    NotIndexed,
    Store(#[from] StoreError),
}

impl QueryError {
    pub fn reason(&self) -> Reason {
        match self {
            QueryError::NotANumber(name) => reasons::not_a_number(name),
            QueryError::NotFound(item) => reasons::not_found(item),
            QueryError::TooManyQueues(limit) => reasons::too_many_queues(limit),
            QueryError::NoMessage => reasons::no_message(),
            QueryError::ContentHidden => reasons::content_hidden(),
            QueryError::NotIndexed => reasons::not_indexed(),
            QueryError::Store(error) => reasons::other(error.to_string()),
        }
    }

    pub fn status(&self) -> StatusCode {
        match self {
            QueryError::NotANumber(_) | QueryError::TooManyQueues(_) | QueryError::NotIndexed => {
                StatusCode::BAD_REQUEST
            }
            QueryError::NotFound(_) | QueryError::NoMessage => StatusCode::NOT_FOUND,
            QueryError::ContentHidden => StatusCode::FORBIDDEN,
            QueryError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The parameters of a request. Access rules and handlers both use this type, so they agree on the
/// value of a repeated or padded parameter.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub fn of(request: &Request<()>) -> Query {
        let text = request.uri().query().unwrap_or_default();
        Query(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Returns a parameter without surrounding spaces. A missing parameter is empty.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// Returns a parameter with its surrounding spaces, or `None` if it is missing or empty.
    pub fn exact(&self, name: &str) -> Option<String> {
        self.0.get(name).filter(|value| !value.is_empty()).cloned()
    }

    pub fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, QueryError> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty());
        let number = text.map(str::parse).transpose();
        number.map_err(|_| QueryError::NotANumber(name))
    }

    /// Returns the rows that the parameter `page` selects, or the last page if it is too large.
    /// Pages are numbered from 1. `row` is called only for the selected items.
    pub fn page<T>(&self, all: &[T], row: impl Fn(&T) -> Value) -> Result<Value, QueryError> {
        let pages = page_count(all.len());
        let page = self.page_number(all.len())?;
        let rows: Value = self.page_items(all)?.iter().map(row).collect();
        Ok(json!({"count": all.len(), "page": page, "pages": pages, "rows": rows}))
    }

    /// Returns the items that [`Query::page`] selects.
    pub fn page_items<'a, T>(&self, all: &'a [T]) -> Result<&'a [T], QueryError> {
        let page = self.page_number(all.len())?;
        Ok(all.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default())
    }

    fn page_number(&self, rows: usize) -> Result<usize, QueryError> {
        Ok(self
            .number("page")?
            .unwrap_or(1_usize)
            .clamp(1, page_count(rows)))
    }
}

fn page_count(rows: usize) -> usize {
    rows.div_ceil(PAGE_ROWS).max(1)
}
