/*
 * Model of commits, reads, elections and membership changes, with followers that commit by themselves
 * (src/engine/raft/durable_notice.rs). tools/model/check runs it.
 *
 * The network is what each term has ever sent: any message may arrive late, twice or never, also after its sender has
 * crashed. A member's log is its durable log, so a crash only ends its leadership. Corrupt logs are left to the simulator.
 */

#define MEMBERS 4
#ifndef TERMS
#define TERMS 3
#endif
#ifndef ENTRIES
#define ENTRIES 2
#endif

/* Sets of members are bit masks. */
#define has(set, m) (((set) >> (m)) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3))
#define is_majority(set, all) (2 * size((set) & (all)) > size(all))
#define those(test) (test(0) | test(1) << 1 | test(2) << 2 | test(3) << 3)
#define max(a, b) ((a) > (b) -> (a) : (b))

/* The leader of one term, and all that it has sent and may receive. Index 0 is committed in term 1. */
typedef Term {
    bool is_elected, leads;
    byte leader, last, commit;
    byte term_at[ENTRIES + 1], voters_at[ENTRIES + 1];
    /* Highest entry of this term that each member has reported as durable. */
    byte acknowledged[MEMBERS];
    /* Highest durable notice to each member. */
    byte notified[MEMBERS];
};
Term terms[TERMS + 1];

/* A member's log is that of the leader of `last_term`, up to `last`. */
byte term[MEMBERS], last_term[MEMBERS], last[MEMBERS];
/* For each term, the highest index that any member has committed in it. A client may have its response. */
byte responded[TERMS + 1];
/* Scratch variables of a step. */
hidden byte i, u, v;

#define voters(t) terms[t].voters_at[terms[t].last]
#define has_committed_in_term(t) (terms[t].term_at[terms[t].commit] == t)
#define is_changing(t) (terms[t].voters_at[terms[t].commit] != voters(t))
#define durable(t) terms[t].acknowledged[terms[t].leader]
#define holds(m, t, index) (last[m] >= index && terms[last_term[m]].term_at[index] == terms[t].term_at[index])

#ifdef READ_AT_COMMIT
#define read_index(t) terms[t].commit
#else
/* The lowest that the rules allow: each follower in the term reports its entries of the term, as for a stalled notice. */
#define reported(t, m) (term[m] != t -> ENTRIES : (last_term[m] == t -> last[m] : 0))
#define open(t, m) (terms[t].notified[m] < reported(t, m) -> terms[t].notified[m] : reported(t, m))
#define read_index(t) max(terms[t].commit, max(max(open(t, 0), open(t, 1)), max(open(t, 2), open(t, 3))))
#endif

#ifdef NOTIFY_ANY_FOLLOWER
#define is_quorum_with(t, m) true
#else
#define is_quorum_with(t, m) is_majority(1 << terms[t].leader | 1 << m, voters(t))
#endif

#define may_confirm(m) (term[m] <= u)
#define has_acknowledged(m) (terms[t].acknowledged[m] >= n)
#define would_vote(v) (term[v] < t && (last_term[v] < last_term[m] || last_term[v] == last_term[m] && last[v] <= last[m]))

inline check() {
    for (u : 1 .. TERMS) {
        for (v : 1 .. TERMS) {
            /* A leader has every entry that is committed in an earlier term. */
            is_lost = terms[u].is_elected && v < u && responded[v] > 0 &&
                (terms[u].last < responded[v] || terms[u].term_at[responded[v]] != v);
            assert(!is_lost);
            /* A read that begins now sees every response. Rounds, a follower's request and leases all prove this majority. */
            is_stale = terms[u].leads && has_committed_in_term(u) && is_majority(those(may_confirm), voters(u)) &&
                read_index(u) < responded[v];
            assert(!is_stale)
        }
    }
}

inline enter_term(member) {
    u = term[member];
    if
    :: u < t && terms[u].leader == member ->
        terms[u].leads = false;
        terms[u].commit = 0;
        for (v : 0 .. MEMBERS - 1) {
            terms[u].acknowledged[v] = 0
        }
    :: else
    fi;
    term[member] = t
}

inline append(next_voters) {
    terms[t].voters_at[terms[t].last + 1] = next_voters;
    terms[t].last++;
    terms[t].term_at[terms[t].last] = t
}

/* Member m wins term t with the votes of the set n. */
inline elect() {
    for (i : 0 .. MEMBERS - 1) {
        if
        :: has(n, i) -> enter_term(i)
        :: else
        fi
    }
    for (i : 0 .. last[m]) {
        terms[t].term_at[i] = terms[last_term[m]].term_at[i];
        terms[t].voters_at[i] = terms[last_term[m]].voters_at[i]
    }
    terms[t].is_elected = true;
    terms[t].leads = true;
    terms[t].leader = m;
    terms[t].last = last[m]
}

/* Member m, which may be the leader, syncs the log of term t up to n. */
inline sync() {
    enter_term(m);
    last[m] = n;
    last_term[m] = terms[t].term_at[n];
    terms[t].acknowledged[m] = (terms[t].leads && last_term[m] == t -> n : 0)
}

active proctype cluster() {
    bool is_lost, is_stale;
    /* Arguments of a step: a term, a member, and an index or a set. */
    byte t, m, n;
    d_step {
        terms[1].is_elected = true;
        terms[1].leads = true;
        terms[1].term_at[0] = 1;
        terms[1].voters_at[0] = 7;
        for (i : 0 .. MEMBERS - 1) {
            term[i] = 1;
            last_term[i] = 1
        }
        skip
    }
    do
    :: atomic {
        select (t : 1 .. TERMS);
        select (m : 0 .. 3);
        if
        :: !terms[t].is_elected && term[m] < t ->
            select (n : 1 .. 15);
            if
            :: d_step {
                has(n, m) && (n & those(would_vote) & terms[last_term[m]].voters_at[last[m]]) == n &&
                    size(n) == size(terms[last_term[m]].voters_at[last[m]]) / 2 + 1 -> elect(); check(); skip
            }
            :: else
            fi
        :: terms[t].is_elected ->
            select (n : 1 .. ENTRIES);
            if
            /* A write. */
            :: terms[t].leads && m == terms[t].leader && n == terms[t].last + 1 -> append(voters(t))
            /* Member m is added or removed. */
            :: terms[t].leads && n == terms[t].last + 1 && has_committed_in_term(t) && !is_changing(t) &&
                voters(t) != 1 << m -> append(voters(t) ^ 1 << m)
            :: d_step {
                term[m] <= t && n <= terms[t].last && has(terms[t].voters_at[n - 1] | voters(t), m) && !holds(m, t, n) -> sync()
            }
            /* The leader commits. */
            :: terms[t].leads && m == terms[t].leader && n > terms[t].commit && terms[t].term_at[n] == t &&
                is_majority(those(has_acknowledged), voters(t)) ->
                terms[t].commit = n;
                responded[t] = max(responded[t], n)
            /* The leader sends a durable notice. */
            :: terms[t].leads && m != terms[t].leader && has_committed_in_term(t) && !is_changing(t) && is_quorum_with(t, m) &&
                n <= durable(t) && n > max(terms[t].commit, terms[t].notified[m]) -> terms[t].notified[m] = n
            /* The follower commits. */
            :: term[m] == t && last_term[m] == t && n == last[m] && terms[t].notified[m] > responded[t] ->
                responded[t] = max(responded[t], (n < terms[t].notified[m] -> n : terms[t].notified[m]))
            :: else -> goto next
            fi;
            d_step { check(); skip }
        :: else
        fi;
next:   t = 0;
        m = 0;
        n = 0
    }
    od
}
