//! Which route tables vipd manages, and which requests find them.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use aws_sdk_ec2::types::{Filter, RouteTable};

use crate::clock;
use crate::config::AwsConfig;
use crate::model::{RouteTableId, Time};

/// How many tables a page has. 100 is EC2's maximum. The pages get smaller after an answer that is longer than
/// `ANSWER_MAX_BYTES`, or that does not arrive in time. A page of five tables, EC2's minimum, stays within the size
/// limit even with 1000 IPv4 and 1000 IPv6 routes each, which are EC2's quotas for one table.
pub(super) const PAGE_SIZES: [i32; 3] = [100, 25, 5];
/// How long smaller pages stay in use. The time is limited because they take more calls, and EC2 may have been slow
/// only briefly.
const SMALL_PAGES_PERIOD: Duration = Duration::from_secs(600);
/// The maximum number of table ids in one filter. EC2 accepts up to 200 values.
const IDS_MAX: usize = 100;
/// vipd stops reading the whole VPC if its unmanaged tables have more routes than this, which is about 300 KiB of XML.
const UNMANAGED_ROUTES_MAX: usize = 1_000;

/// The tables that are read.
pub(super) struct Tables {
    pub(super) listed: Vec<RouteTableId>,
    tag: Option<(String, String)>,
    /// The reduced page size, and the time at which it was reduced.
    small_pages: Mutex<Option<(i32, Time)>>,
    /// The tables' VPC. Set once a read by id and by tag has found all tables in the same VPC.
    vpc: OnceLock<String>,
    /// Until this time, read tables by id and tag, not the whole VPC.
    avoid_vpc: Mutex<Option<Time>>,
}

impl Tables {
    pub(super) fn of(config: &AwsConfig) -> Self {
        let (listed, tag) = (config.route_tables.clone(), config.route_table_tag.clone());
        Self { listed, tag, small_pages: Mutex::default(), vpc: OnceLock::new(), avoid_vpc: Mutex::default() }
    }

    pub(super) fn page_size(&self) -> i32 {
        let [largest, ..] = PAGE_SIZES;
        let small = *self.small_pages.lock().unwrap_or_else(PoisonError::into_inner);
        small
            .filter(|(_, since)| clock::now().since(*since) < SMALL_PAGES_PERIOD)
            .map_or(largest, |(size, _)| size)
    }

    /// Makes the next pages smaller, because pages of `size` are too large. False if `size` is already the smallest.
    pub(super) fn shrink_pages(&self, size: i32) -> bool {
        let Some(next) = PAGE_SIZES.into_iter().find(|known| *known < size) else { return false };
        // A concurrent read may already have reduced the page size further, so never increase it here.
        if next < self.page_size() {
            *self.small_pages.lock().unwrap_or_else(PoisonError::into_inner) = Some((next, clock::now()));
        }
        true
    }

    /// Whether vipd manages the table.
    pub(super) fn has(&self, table: &RouteTable) -> bool {
        let is_listed = self.listed.iter().any(|id| table.route_table_id() == Some(id.as_str()));
        let is_tagged = self.tag.as_ref().is_some_and(|(key, value)| {
            table.tags().iter().any(|tag| tag.key() == Some(key) && tag.value() == Some(value))
        });
        is_listed || is_tagged
    }

    /// The filters that find all tables. The listed ids go into filters too, because a request by id fails if one of
    /// the tables no longer exists.
    pub(super) fn filters(&self) -> Vec<Filter> {
        let by_id = self.listed.chunks(IDS_MAX).map(|ids| {
            let ids = ids.iter().map(ToString::to_string).collect();
            Filter::builder().name("route-table-id").set_values(Some(ids)).build()
        });
        let by_tag = self
            .tag
            .iter()
            .map(|(key, value)| Filter::builder().name(format!("tag:{key}")).values(literal(value)).build());
        by_id.chain(by_tag).collect()
    }

    /// Remembers the VPC of the tables that [`filters`](Self::filters) found, if all are in the same VPC.
    pub(super) fn note_found(&self, found: &[RouteTable]) {
        let Some(vpc) = found.first().and_then(RouteTable::vpc_id) else { return };
        if found.iter().all(|table| table.vpc_id() == Some(vpc)) {
            self.vpc.get_or_init(|| vpc.to_owned());
        }
    }

    /// A filter for the whole VPC, if that saves a request. EC2 combines filters by AND, so no other single request
    /// finds both the listed and the tagged tables.
    pub(super) fn whole_vpc(&self) -> Option<Filter> {
        let takes_two_requests = self.tag.is_some() && !self.listed.is_empty();
        let avoid_until = *self.avoid_vpc.lock().unwrap_or_else(PoisonError::into_inner);
        if !takes_two_requests || avoid_until.is_some_and(|until| clock::now() < until) {
            return None;
        }
        self.vpc.get().map(|vpc| of_vpc(vpc))
    }

    /// Returns the managed tables among `all` tables of the VPC. If the unmanaged tables have too many routes, later
    /// reads no longer fetch the whole VPC.
    pub(super) fn select(&self, all: Vec<RouteTable>) -> Vec<RouteTable> {
        let (managed, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|table| self.has(table));
        if others.iter().map(|table| table.routes().len()).sum::<usize>() > UNMANAGED_ROUTES_MAX {
            self.note_vpc_too_large();
        }
        managed
    }

    /// Stops reading the whole VPC until the tables are configured again. A VPC rarely shrinks, and each new try would
    /// delay a read.
    pub(super) fn note_vpc_too_large(&self) {
        *self.avoid_vpc.lock().unwrap_or_else(PoisonError::into_inner) = Some(Time::MAX);
    }

    /// Stops reading the whole VPC, but only for a while. Any request can time out, so a timeout does not prove that
    /// the VPC is too large.
    pub(super) fn note_vpc_too_slow(&self) {
        *self.avoid_vpc.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(clock::now() + SMALL_PAGES_PERIOD);
    }
}

pub(super) fn of_vpc(vpc: &str) -> Filter {
    Filter::builder().name("vpc-id").values(literal(vpc)).build()
}

/// A filter value that matches only itself. `*` and `?` are wildcards, and `\` escapes them (EC2 User Guide, "Filter
/// resources using the CLI").
pub(super) fn literal(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '*' | '?' | '\\') {
            text.push('\\');
        }
        text.push(c);
    }
    text
}
