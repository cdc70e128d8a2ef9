//! Content of `/health` and `/metrics` of the gateway itself.

use kontiki_runtime::status_port::{Family, Status, single};

use super::roster::Member;
use super::shared::{Gateway, Upstream};
use super::supervisor::outage;

impl Status for Gateway {
    const PREFIX: &'static str = "kontiki_gateway_";

    fn fault(&self) -> Option<String> {
        let serves = self.roster.borrow().serves();
        (!serves).then(|| outage(self))
    }

    fn metrics(&self) -> Vec<Family> {
        let (roster, upstreams) = (self.roster.borrow(), self.upstreams.borrow());
        let each = |value: fn(&Member, &Upstream) -> f64| {
            let sample = |(address, member)| {
                let labels = format!("{{endpoint=\"{address}\"}}");
                (labels, value(member, &upstreams[address]))
            };
            Vec::from_iter(roster.members().iter().map(sample))
        };
        let states = roster.members().iter().map(|(address, member)| {
            let state = member.state.name();
            (format!("{{endpoint=\"{address}\",state=\"{state}\"}}"), 1.0)
        });
        vec![
            (
                "serving",
                "1 while a member serves.",
                single(roster.serves().into()),
            ),
            (
                "held_connections",
                "Connections that wait for a member.",
                single(self.held.count() as f64),
            ),
            (
                "rejected_connections_total",
                "Connections above --max-connections.",
                single(self.rejected_count.get() as f64),
            ),
            (
                "member_state",
                "1 for the present state of the member.",
                states.collect(),
            ),
            (
                "connections",
                "Connections of clients at the member.",
                each(|_, upstream| upstream.connections.count() as f64),
            ),
            (
                "resets_total",
                "Connections that the gateway has reset.",
                each(|_, upstream| upstream.reset_count.get() as f64),
            ),
            (
                "patience_seconds",
                "Silence after which the member's connections are reset.",
                each(|member, _| member.patience.span().as_secs_f64()),
            ),
        ]
    }
}
