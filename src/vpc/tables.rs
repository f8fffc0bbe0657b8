//! Selects the route tables that vipd manages, and builds the EC2 filters that find them.

use std::sync::OnceLock;
use std::time::Duration;

use aws_sdk_ec2::types::{Filter, RouteTable};
use parking_lot::Mutex;

use vipd_config::AwsConfig;
use vipd_model::{RouteTableId, Time};
use vipd_runtime::clock;

/// The page sizes to try, in tables per page, from EC2's maximum down to its minimum. vipd switches to the next smaller
/// size if a response exceeds `ANSWER_MAX_BYTES` or times out. The smallest page fits within that limit even if every
/// table is at EC2's quota of 1000 IPv4 and 1000 IPv6 routes.
pub(super) const PAGE_SIZES: [i32; 3] = [100, 25, 5];
/// How long a reduced page size stays in effect. The reduction expires because smaller pages need more calls, and EC2
/// may have been slow only briefly.
const SMALL_PAGES_PERIOD: Duration = Duration::from_mins(10);
/// The maximum number of table ids in one filter. EC2 accepts up to 200 values.
const IDS_MAX: usize = 100;
/// If the unmanaged tables have more than this many routes in total (about 300 KiB of XML), vipd stops fetching all of
/// the VPC's tables in one request.
const UNMANAGED_ROUTES_MAX: usize = 1_000;

/// The configured selection of route tables, and the current strategy for reading them.
pub(super) struct RouteTableSelector {
    pub(super) listed: Vec<RouteTableId>,
    tag: Option<(String, String)>,
    /// The reduced page size, and the time at which it was reduced.
    small_pages: Mutex<Option<(i32, Time)>>,
    /// The VPC of the managed tables. It is set once a read has shown that they are all in the same VPC.
    vpc: OnceLock<String>,
    /// Until this time, look up tables by id and by tag instead of fetching all tables in the VPC.
    avoid_vpc: Mutex<Option<Time>>,
}

impl RouteTableSelector {
    pub(super) fn of(config: &AwsConfig) -> Self {
        let listed = config.route_tables.clone();
        let tag = config.route_table_tag.clone();
        Self { listed, tag, small_pages: Mutex::default(), vpc: OnceLock::new(), avoid_vpc: Mutex::default() }
    }

    pub(super) fn page_size(&self) -> i32 {
        let [largest, ..] = PAGE_SIZES;
        let small = *self.small_pages.lock();
        small
            .filter(|(_, since)| clock::now().since(*since) < SMALL_PAGES_PERIOD)
            .map_or(largest, |(size, _)| size)
    }

    /// Reduces the page size after `size` has proved too large. Returns false if `size` is already the smallest.
    pub(super) fn shrink_pages(&self, size: i32) -> bool {
        let Some(next) = PAGE_SIZES.into_iter().find(|known| *known < size) else { return false };
        // A concurrent read may already have reduced the page size further, so never increase it here.
        if next < self.page_size() {
            *self.small_pages.lock() = Some((next, clock::now()));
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

    /// Returns the filters that together match all managed tables. Table ids are passed as a filter too, because a
    /// direct request by id fails entirely if one of the tables no longer exists.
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

    /// Returns a filter for all tables in the VPC, if using it saves a request. Without it, selecting tables both by id
    /// and by tag takes two requests, because EC2 combines the filters of one request with AND.
    pub(super) fn whole_vpc(&self) -> Option<Filter> {
        let takes_two_requests = self.tag.is_some() && !self.listed.is_empty();
        let avoid_until = *self.avoid_vpc.lock();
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

    /// Disables whole-VPC reads until the configuration is reloaded. Retrying is not worthwhile, because a VPC rarely
    /// shrinks and each failed attempt delays a read.
    pub(super) fn note_vpc_too_large(&self) {
        *self.avoid_vpc.lock() = Some(Time::MAX);
    }

    /// Disables whole-VPC reads, but only for `SMALL_PAGES_PERIOD`. Any request can time out, so a timeout does not
    /// prove that the VPC is too large.
    pub(super) fn note_vpc_too_slow(&self) {
        *self.avoid_vpc.lock() = Some(clock::now() + SMALL_PAGES_PERIOD);
    }
}

pub(super) fn of_vpc(vpc: &str) -> Filter {
    Filter::builder().name("vpc-id").values(literal(vpc)).build()
}

/// Escapes `value` so that an EC2 filter matches it literally. `*` and `?` are wildcards, and `\` escapes them (EC2
/// User Guide, "Filter resources using the CLI").
pub(super) fn literal(value: &str) -> String {
    value.replace('\\', r"\\").replace('*', r"\*").replace('?', r"\?")
}
