//! The network between members: the fate of each message.
//!
//! The network carries opaque values and knows members by number. It may delay, lose, double or reorder messages, cut a
//! link in one direction, silence one path of a link, and partition the members.

pub(crate) mod narrow;
pub(crate) mod post;

use std::collections::BTreeMap;
use std::time::Duration;

use super::clock::Moment;
use super::dice::Dice;

/// Longest time after a silence at which a message of the old connection arrives.
const LATE_MAX: Duration = Duration::from_millis(500);

/// Connection of the peer protocol. Messages keep their order only within a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Path {
    /// Small messages.
    Prompt,
    /// Entries, forwarded writes and checkpoints.
    Ordered,
}

impl Path {
    pub const ALL: [Path; 2] = [Path::Prompt, Path::Ordered];
}

/// One direction of one path between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub from: usize,
    pub to: usize,
    pub path: Path,
}

/// Time in which a link delivers nothing.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    pub until: Moment,
    /// Messages that arrive some time after the silence, per million. The others are lost.
    pub late_per_million: u64,
}

/// Present behaviour of the links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weather {
    /// Lost messages, per million.
    pub lost_per_million: u64,
    /// Messages that arrive twice, per million.
    pub doubled_per_million: u64,
    /// Messages that are held up, and so overtaken, per million.
    pub held_per_million: u64,
    /// Shortest delay.
    pub delay_min: Duration,
    /// Longest delay of a message that is not held up.
    pub delay_max: Duration,
    /// Longest delay of a message that is held up.
    pub held_max: Duration,
}

impl Weather {
    /// No losses, short delays.
    pub const FAIR: Weather = Weather {
        lost_per_million: 0,
        doubled_per_million: 0,
        held_per_million: 0,
        delay_min: Duration::from_micros(50),
        delay_max: Duration::from_micros(300),
        held_max: Duration::from_micros(300),
    };
}

/// Links between all members.
#[derive(Clone, Debug)]
pub struct Network {
    members: usize,
    weather: Weather,
    /// `cut[from * members + to]`: the link drops everything.
    cut: Vec<bool>,
    /// Links that have never worked. Only a meeting of the two members makes them work.
    unmet: Vec<bool>,
    /// Arrival of the last message in order, per link and path.
    last: Vec<[Moment; 2]>,
    silences: BTreeMap<Link, Silence>,
}

/// Arrival times of the copies of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Never.
    Lost,
    /// Once.
    Once(Moment),
    /// Twice.
    Twice(Moment, Moment),
}

impl Network {
    /// Returns links between `members` members, without faults.
    #[must_use]
    pub fn new(members: usize) -> Network {
        Network {
            members,
            weather: Weather::FAIR,
            cut: vec![false; members * members],
            unmet: vec![false; members * members],
            last: vec![[Moment(0); 2]; members * members],
            silences: BTreeMap::new(),
        }
    }

    /// Changes the behaviour of all links.
    pub fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }

    /// Decides the fate of a message from one member to another.
    pub fn fate(&mut self, link: Link, now: Moment, dice: &mut Dice) -> Fate {
        if self.is_cut(link.from, link.to) || dice.chance(self.weather.lost_per_million) {
            return Fate::Lost;
        }
        if let Some(silence) = self.silence_of(link, now) {
            if !dice.chance(silence.late_per_million) {
                return Fate::Lost;
            }
            return Fate::Once(silence.until.after(dice.around(LATE_MAX / 2)));
        }
        let first = self.arrival(link, now, dice);
        if dice.chance(self.weather.doubled_per_million) {
            Fate::Twice(first, self.arrival(link, now, dice))
        } else {
            Fate::Once(first)
        }
    }

    /// Messages of one link arrive in order, except held-up ones.
    fn arrival(&mut self, link: Link, now: Moment, dice: &mut Dice) -> Moment {
        let weather = &self.weather;
        if dice.chance(weather.held_per_million) {
            let longest = weather.held_max.max(weather.delay_min);
            return now.after(dice.time(weather.delay_min, longest));
        }
        let longest = weather.delay_max.max(weather.delay_min);
        let at = now.after(dice.time(weather.delay_min, longest));
        let last = &mut self.last[link.from * self.members + link.to][link.path as usize];
        *last = at.max(*last);
        *last
    }

    /// Returns whether a link delivers now. Asked at arrival: a cut or a silence loses the messages in flight.
    #[must_use]
    pub fn delivers(&self, link: Link, now: Moment) -> bool {
        !self.is_cut(link.from, link.to) && self.silence_of(link, now).is_none()
    }

    fn silence_of(&self, link: Link, now: Moment) -> Option<&Silence> {
        let silence = self.silences.get(&link);
        silence.filter(|silence| now < silence.until)
    }

    /// Silences a link from now on.
    pub fn silence(&mut self, link: Link, silence: Silence) {
        self.silences.insert(link, silence);
    }

    /// Delays all further messages of one direction until a time. They keep their order, as with TCP.
    pub fn hold(&mut self, from: usize, to: usize, until: Moment) {
        for last in &mut self.last[from * self.members + to] {
            *last = until.max(*last);
        }
    }

    /// Returns whether a link drops everything on all paths.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        let link = from * self.members + to;
        self.cut[link] || self.unmet[link]
    }

    /// Keeps two members apart until they meet.
    pub fn keep_apart(&mut self, one: usize, other: usize) {
        self.set_unmet(one, other, true);
    }

    /// Makes the links between two members work, unless they are cut.
    pub fn meet(&mut self, one: usize, other: usize) {
        self.set_unmet(one, other, false);
    }

    fn set_unmet(&mut self, one: usize, other: usize, unmet: bool) {
        for (from, to) in [(one, other), (other, one)] {
            self.unmet[from * self.members + to] = unmet;
        }
    }

    /// Returns a member that this one has not met yet.
    #[must_use]
    pub fn stranger_to(&self, member: usize) -> Option<usize> {
        let row = &self.unmet[member * self.members..][..self.members];
        row.iter().position(|&unmet| unmet)
    }

    /// Cuts one direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut[from * self.members + to] = from != to;
    }

    /// Cuts every link between members of different groups; `group` holds a number for each member. Members that join
    /// later are cut off from all.
    pub fn partition(&mut self, group: &[usize]) {
        for from in 0..self.members {
            for to in 0..self.members {
                self.cut[from * self.members + to] = group.get(from) != group.get(to);
            }
        }
    }

    /// Restores every link between members that have met.
    pub fn mend(&mut self) {
        self.cut.fill(false);
        self.silences.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prompt(from: usize, to: usize) -> Link {
        let path = Path::Prompt;
        Link { from, to, path }
    }

    /// Goal: a silence hits one direction of one path, and its late messages arrive after its end.
    #[test]
    fn silences() {
        let mut network = Network::new(2);
        let mut dice = Dice::new(1, 0);
        let (path, until) = (Path::Ordered, Moment(1_000));
        let ordered = Link {
            path,
            ..prompt(0, 1)
        };
        let silence = |late_per_million| Silence {
            until,
            late_per_million,
        };
        network.silence(ordered, silence(0));
        assert_eq!(network.fate(ordered, Moment(0), &mut dice), Fate::Lost);
        assert!(!network.delivers(ordered, Moment(0)) && network.delivers(ordered, until));
        assert!(network.delivers(prompt(0, 1), Moment(0)));
        assert!(network.delivers(
            Link {
                path,
                ..prompt(1, 0)
            },
            Moment(0)
        ));
        network.silence(ordered, silence(1_000_000));
        let fate = network.fate(ordered, Moment(0), &mut dice);
        assert!(matches!(fate, Fate::Once(at) if at >= until), "{fate:?}");
    }

    /// Goal: cuts are one-way, partitions are not, and mending ends both.
    #[test]
    fn cuts() {
        let mut network = Network::new(3);
        let mut dice = Dice::new(1, 0);
        network.cut(0, 1);
        assert_eq!(network.fate(prompt(0, 1), Moment(0), &mut dice), Fate::Lost);
        assert_ne!(network.fate(prompt(1, 0), Moment(0), &mut dice), Fate::Lost);
        network.partition(&[0, 0, 1]);
        assert!(!network.is_cut(0, 1) && !network.is_cut(1, 0));
        assert!(network.is_cut(0, 2) && network.is_cut(2, 1));
        network.mend();
        assert!(!network.is_cut(0, 2));
    }

    /// Goal: only a meeting makes a link work that never has.
    #[test]
    fn strangers() {
        let mut network = Network::new(3);
        network.keep_apart(0, 2);
        network.partition(&[0, 0, 0]);
        network.mend();
        assert!(network.is_cut(0, 2) && network.is_cut(2, 0) && !network.is_cut(0, 1));
        assert_eq!(
            [0, 1, 2].map(|member| network.stranger_to(member)),
            [Some(2), None, Some(0)]
        );
        network.meet(2, 0);
        assert!(!network.is_cut(0, 2) && !network.is_cut(2, 0));
    }

    /// Goal: the weather's rates are those of the messages, within what chance allows.
    #[test]
    fn rates() {
        let mut network = Network::new(2);
        network.set_weather(Weather {
            lost_per_million: 100_000,
            doubled_per_million: 200_000,
            ..Weather::FAIR
        });
        let mut dice = Dice::new(1, 0);
        let (mut lost, mut twice) = (0, 0);
        for _ in 0..10_000 {
            match network.fate(prompt(0, 1), Moment(0), &mut dice) {
                Fate::Lost => lost += 1,
                Fate::Once(_) => {}
                Fate::Twice(..) => twice += 1,
            }
        }
        assert!((900..1_100).contains(&lost), "{lost}");
        assert!((1_650..1_950).contains(&twice), "{twice}");
    }
}
