package wire

import (
	"context"
	"fmt"
	"math"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// move is one action of a client that watches, with the responses that it awaits before the next one.
type move struct {
	// request goes to the watch stream.
	request *pb.WatchRequest
	// beside is a unary request, which must be accepted.
	beside *step
	// halfClose ends the client's side of the stream.
	halfClose bool
	// responses is the number of messages to await. Further ones are found by the end of the scenario.
	responses int
}

// fence is the id of the last watch of a scenario. Its event follows all events of the other watches.
const fence = 1 << 40

// watchStream records the responses of a watch stream by the ids of the watches: those of different watches may come in
// any order.
type watchStream struct {
	pb.Watch_WatchClient
	result outcome
	counts map[int64]int
}

// next receives and records one message.
func (w *watchStream) next() (*pb.WatchResponse, error) {
	response, err := w.Recv()
	if err != nil {
		return nil, err
	}
	// Watches of everything may see the last event before or after the last watch.
	isFence := len(response.Events) > 0 && string(response.Events[0].Kv.Key) == "fence"
	if response.WatchId != fence && !isFence {
		flatten(w.result, fmt.Sprintf("watch.%d.%d", response.WatchId, w.counts[response.WatchId]), response.ProtoReflect())
		w.counts[response.WatchId]++
	}
	return response, nil
}

// await records the responses to a move. Events of earlier moves that precede the response to a request do not count:
// the next move would race with the request.
func (w *watchStream) await(one move) error {
	isPending := one.request != nil
	for awaited := one.responses; awaited > 0; {
		response, err := w.next()
		if err != nil {
			return err
		}
		if one.request.GetCreateRequest() != nil {
			isPending = isPending && !response.Created
		} else {
			isPending = isPending && len(response.Events) > 0
		}
		if !isPending {
			awaited--
		}
	}
	return nil
}

// awaitFence records all messages up to the event of a last watch.
func (w *watchStream) awaitFence(m *server) error {
	last := &pb.WatchCreateRequest{Key: b("fence"), WatchId: fence}
	if err := w.Send(creates(last).request); err != nil {
		return err
	}
	for {
		response, err := w.next()
		switch {
		case err != nil:
			return err
		case response.WatchId == fence && response.Created:
			if _, err := askGRPC(m.connection, set("", "fence", "")); err != nil {
				return err
			}
		case response.WatchId == fence:
			return nil
		}
	}
}

// askWatch plays a scenario on a stream of its own. It begins without keys.
func (m *server) askWatch(s step) (outcome, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	everything := &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	emptied, err := pb.NewKVClient(m.connection).DeleteRange(ctx, everything)
	if err != nil {
		return nil, err
	}
	stream, err := pb.NewWatchClient(m.connection).Watch(metadata.AppendToOutgoingContext(ctx, s.metadata...))
	if err != nil {
		return nil, err
	}
	w := &watchStream{stream, outcome{"status.code": codes.OK.String()}, map[int64]int{}}
	halfClosed := false
	for i, one := range s.watch(emptied.Header.Revision) {
		switch {
		case one.request != nil:
			err = w.Send(one.request)
		case one.beside != nil:
			var response outcome
			if response, err = askGRPC(m.connection, *one.beside); err == nil && response.verdict() != "" {
				err = fmt.Errorf("refused: %s", response.verdict())
			}
		case one.halfClose:
			halfClosed = true
			err = w.CloseSend()
		}
		if err == nil {
			err = w.await(one)
		}
		if err != nil {
			return nil, fmt.Errorf("move %d: %w, after %s", i, err, strings.Join(w.result.paths(), " "))
		}
	}
	if !halfClosed {
		if err := w.awaitFence(m); err != nil {
			w.result["status.code"] = status.Code(err).String()
			w.result["status.message"] = status.Convert(err).Message()
		}
	}
	return w.result, nil
}

// creates is a request for a watch. It awaits the response that the watch exists.
func creates(request *pb.WatchCreateRequest) move {
	return move{request: &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}, responses: 1}
}

func cancels(id int64) move {
	return move{request: &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}}
}

func asksProgress() move {
	return move{request: &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}}
}

func beside(s step) move                { return move{beside: &s} }
func puts(key, value string) move       { return beside(set("", key, value)) }
func commits(ops ...*pb.RequestOp) move { return beside(txn("", &pb.TxnRequest{Success: ops})) }
func deletes(key, end string) move {
	return beside(remove("", &pb.DeleteRangeRequest{Key: b(key), RangeEnd: b(end)}))
}

// awaiting sets the number of awaited responses.
func (m move) awaiting(responses int) move {
	m.responses = responses
	return m
}

// watchSteps: contract of the watch stream. Each step is a scenario with a stream of its own.
func watchSteps() []step {
	var steps []step
	// from adds a scenario that needs the revision at its begin.
	from := func(name string, moves func(now int64) []move) {
		steps = append(steps, step{id: "watch/" + name, watch: moves})
	}
	add := func(name string, moves ...move) {
		from(name, func(int64) []move { return moves })
	}
	key := func(key string) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: b(key)} }
	own := func(id int64) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: b("a"), WatchId: id} }
	since := func(key string, revision int64) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: b(key), StartRevision: revision}
	}
	prefix := func() *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("b")} }

	for _, one := range []struct{ name, key, end string }{
		{"one-key", "a", ""}, {"prefix", "a", "b"}, {"long-prefix", "ab", "ac"}, {"only-key-as-range", "a", "a\x00"},
		{"open-end", "ab", "\x00"}, {"everything", "\x00", "\x00"}, {"empty-key", "", ""}, {"empty-key-open-end", "", "\x00"},
		{"empty-key-with-end", "", "ab"}, {"zero-key", "\x00", ""}, {"last-byte", "\xff", "\x00"}, {"last-byte-prefix", "a\xff", "b"},
		{"across-prefixes", "aa", "c"}, {"end-before-key", "b", "a"}, {"end-is-key", "a", "a"}, {"end-shorter", "ab", "a"},
		{"absent", "nothing", ""},
	} {
		add("range-"+one.name, creates(&pb.WatchCreateRequest{Key: b(one.key), RangeEnd: b(one.end)}),
			puts("a", "1"), puts("ab", "1"), puts("a\xffb", "1"), puts("b", "1"), puts("\x00", "1"), puts("\xff\xff", "1"), puts("a", "2"), deletes("a", "b"))
	}

	add("id-own", creates(own(5)), puts("a", "1"))
	add("id-own-negative", creates(own(-7)), puts("a", "1"))
	add("id-own-largest", creates(own(math.MaxInt64)), puts("a", "1"))
	add("id-several-automatic", creates(key("a")), creates(key("a")), creates(key("a")), puts("a", "1"))
	add("id-automatic-skips-own", creates(own(1)), creates(key("a")), creates(key("a")), creates(key("a")), puts("a", "1"))
	add("id-own-after-automatic", creates(key("a")), creates(own(1)), creates(key("a")), puts("a", "1"))
	add("id-duplicate", creates(own(5)), creates(own(5)), puts("a", "1"))
	add("id-duplicate-of-automatic", creates(key("a")), creates(key("a")), creates(own(1)), puts("a", "1"))
	add("id-again-after-cancel", creates(own(5)), cancels(5).awaiting(1), creates(own(5)), puts("a", "1"))
	add("id-automatic-after-cancel", creates(key("a")), cancels(0).awaiting(1), creates(key("a")), puts("a", "1"))
	add("id-again-after-refusal", creates(&pb.WatchCreateRequest{Key: b("b"), RangeEnd: b("a"), WatchId: 5}), creates(own(5)), puts("a", "1"))
	add("id-duplicate-and-empty-range", creates(own(5)), creates(&pb.WatchCreateRequest{Key: b("b"), RangeEnd: b("a"), WatchId: 5}))
	add("id-duplicate-and-negative-revision", creates(own(5)), creates(&pb.WatchCreateRequest{Key: b("b"), StartRevision: -1, WatchId: 5}))

	three := []move{puts("a", "1"), puts("a", "2"), puts("a", "3")}
	fromStart := func(name string, start int64, awaited int, after ...move) {
		from(name, func(now int64) []move {
			moves := append([]move{}, three...)
			moves = append(moves, creates(since("a", now+start)).awaiting(awaited))
			return append(moves, after...)
		})
	}
	fromStart("start-first", 1, 2)
	fromStart("start-second", 2, 2, puts("a", "4"))
	fromStart("start-current", 3, 2, puts("a", "4"), puts("a", "5"))
	fromStart("start-next", 4, 1, puts("a", "4"), puts("a", "5"))
	fromStart("start-future", 6, 1, puts("a", "4"), puts("a", "5"), puts("a", "6"), puts("a", "7"))
	fromStart("start-future-never-reached", 100, 1, puts("a", "4"))
	fromStart("start-before-scenario", 0, 2)
	add("start-one", puts("unique", "1"), creates(since("unique", 1)).awaiting(2), puts("unique", "2"))
	add("start-zero-shows-nothing-old", puts("a", "1"), creates(key("a")), puts("a", "2"))
	add("start-negative", creates(since("a", -1)), puts("a", "1"))
	add("start-most-negative", creates(since("a", math.MinInt64)), puts("a", "1"))
	add("start-largest", creates(since("a", math.MaxInt64)), puts("a", "1"))
	from("start-past-with-deletion", func(now int64) []move {
		return []move{puts("a", "1"), deletes("a", ""), puts("a", "2"), creates(since("a", now+1)).awaiting(2)}
	})
	from("start-past-of-other-keys", func(now int64) []move {
		return []move{puts("b", "1"), puts("a", "1"), puts("c", "1"), creates(since("a", now+1)).awaiting(2), puts("a", "2")}
	})
	from("start-past-transaction", func(now int64) []move {
		return []move{commits(opSet("a", "1"), opSet("ab", "1"), opSet("b", "1")), puts("ac", "1"),
			creates(&pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("b"), StartRevision: now + 1}).awaiting(2)}
	})

	add("txn-several", creates(prefix()), commits(opSet("ac", "1"), opSet("aa", "1"), opSet("b", "1"), opSet("ab", "1")))
	add("txn-put-and-delete", puts("aa", "1"), creates(prefix()), commits(opSet("ab", "1"), opDel("aa"), opSet("ac", "1")))
	add("txn-delete-range", puts("ab", "1"), puts("aa", "1"), puts("ac", "1"), creates(prefix()), deletes("a", "b"))
	add("txn-nested", creates(prefix()), commits(opSet("ac", "1"), opTxn(&pb.TxnRequest{Success: ops(opSet("aa", "1"))}), opSet("ab", "1")))
	add("txn-without-change", creates(prefix()), commits(opGet("a"), opDel("aa")), puts("a", "1"))
	add("txn-outside", creates(key("a")), commits(opSet("b", "1"), opSet("c", "1")), puts("a", "1"))
	add("txn-for-several-watches", creates(key("a")), creates(key("b")), creates(prefix()), commits(opSet("b", "1"), opSet("a", "1"), opSet("ab", "1")))

	const noPut, noDelete = pb.WatchCreateRequest_NOPUT, pb.WatchCreateRequest_NODELETE
	for _, one := range []struct {
		name    string
		filters []pb.WatchCreateRequest_FilterType
	}{
		{"no-put", []pb.WatchCreateRequest_FilterType{noPut}},
		{"no-delete", []pb.WatchCreateRequest_FilterType{noDelete}},
		{"both", []pb.WatchCreateRequest_FilterType{noPut, noDelete}},
		{"twice", []pb.WatchCreateRequest_FilterType{noDelete, noDelete}},
		{"unknown", []pb.WatchCreateRequest_FilterType{77}},
	} {
		filtered := prefix()
		filtered.Filters = one.filters
		add("filter-"+one.name, creates(filtered), puts("a", "1"), deletes("a", ""), commits(opSet("aa", "1"), opSet("ab", "1")), commits(opDel("aa"), opSet("a", "2")))
	}
	from("filter-in-the-past", func(now int64) []move {
		return []move{puts("a", "1"), deletes("a", ""), puts("a", "2"),
			creates(&pb.WatchCreateRequest{Key: b("a"), StartRevision: now + 1, Filters: []pb.WatchCreateRequest_FilterType{noPut}}).awaiting(2)}
	})

	previous := prefix()
	previous.PrevKv = true
	add("previous-of-creation", creates(previous), puts("a", "1"))
	add("previous-of-overwrite", puts("a", "1"), creates(previous), puts("a", "2"), puts("a", "2"))
	add("previous-of-deletion", puts("a", "1"), creates(previous), deletes("a", ""))
	add("previous-of-recreation", puts("a", "1"), creates(previous), deletes("a", ""), puts("a", "2"), puts("a", "3"))
	add("previous-in-txn", puts("a", "1"), puts("ab", "1"), creates(previous), commits(opSet("a", "2"), opSet("aa", "1"), opDel("ab")))
	add("previous-beside-plain", puts("a", "1"), creates(previous), creates(prefix()), puts("a", "2"), deletes("a", ""))
	add("previous-after-plain", puts("a", "1"), creates(prefix()), puts("a", "2"), creates(previous), puts("a", "3"), deletes("a", ""))
	from("previous-in-the-past", func(now int64) []move {
		return []move{puts("a", "1"), puts("a", "2"), deletes("a", ""), puts("a", "3"),
			creates(&pb.WatchCreateRequest{Key: b("a"), StartRevision: now + 1, PrevKv: true}).awaiting(2)}
	})

	fragmented := prefix()
	fragmented.Fragment = true
	add("fragment-of-small", creates(fragmented), commits(opSet("a", "1"), opSet("ab", "1")))
	// Three deletions with previous values exceed one message. Such a revision is read at the client's pace, so the
	// event of the fence may overtake its first response.
	large := []move{puts("a1", filled(1_000_000)), puts("a2", filled(1_000_000)), puts("a3", filled(1_000_000))}
	add("fragment-not-wanted", append(large, creates(previous), deletes("a", "b").awaiting(1))...)
	add("fragment-of-large", append(large, creates(&pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("b"), PrevKv: true, Fragment: true}), deletes("a", "b").awaiting(1))...)

	// A server may learn of a write a moment after its response, so these await an event before they go on.
	add("cancel", creates(key("a")), puts("a", "1").awaiting(1), cancels(0).awaiting(1), puts("a", "2"))
	add("cancel-after-other-write", creates(key("a")), puts("b", "1"), puts("a", "1").awaiting(1), cancels(0).awaiting(1))
	add("cancel-own-id", creates(own(5)), cancels(5).awaiting(1), puts("a", "1"))
	add("cancel-unknown", creates(key("a")), cancels(7), puts("a", "1"))
	add("cancel-without-watch", cancels(0), creates(key("a")), puts("a", "1"))
	add("cancel-twice", creates(key("a")), cancels(0).awaiting(1), cancels(0), creates(key("a")), puts("a", "1"))
	add("cancel-minus-one", creates(key("a")), cancels(-1), puts("a", "1"))
	add("cancel-one-of-two", creates(key("a")), creates(key("a")), cancels(0).awaiting(1), puts("a", "1"))
	add("cancel-refused", creates(&pb.WatchCreateRequest{Key: b("b"), RangeEnd: b("a"), WatchId: 5}), cancels(5), creates(key("a")))
	from("cancel-future", func(now int64) []move {
		return []move{creates(since("a", now+2)), cancels(0).awaiting(1), puts("a", "1"), puts("a", "2")}
	})

	add("progress-without-watch", asksProgress(), creates(key("a")), puts("a", "1"))
	add("progress", puts("a", "1"), creates(key("a")), puts("a", "2").awaiting(1), asksProgress().awaiting(1))
	add("progress-at-once", puts("a", "1"), creates(key("a")), asksProgress())
	add("progress-after-other-write", creates(key("a")), puts("b", "1"), puts("a", "1").awaiting(1), asksProgress().awaiting(1))
	add("progress-twice", creates(key("a")), puts("a", "0").awaiting(1), asksProgress().awaiting(1), asksProgress().awaiting(1), puts("a", "1"))
	add("progress-of-several", creates(key("a")), creates(key("b")), creates(own(9)), puts("b", "1").awaiting(1), asksProgress().awaiting(1))
	add("progress-after-cancel", creates(key("a")), cancels(0).awaiting(1), puts("a", "1"), asksProgress())
	add("progress-of-filtered", creates(&pb.WatchCreateRequest{Key: b("a"), Filters: []pb.WatchCreateRequest_FilterType{noPut}}), puts("a", "1"), deletes("a", "").awaiting(1), asksProgress().awaiting(1))
	from("progress-with-future", func(now int64) []move {
		return []move{creates(key("a")), creates(since("a", now+4)), puts("b", "1"), asksProgress(), puts("a", "1")}
	})
	from("progress-with-future-reached", func(now int64) []move {
		return []move{creates(since("a", now+2)), puts("b", "1"), puts("a", "1").awaiting(1), asksProgress().awaiting(1)}
	})
	from("progress-with-future-cancelled", func(now int64) []move {
		return []move{creates(key("a")), creates(since("a", now+9)), cancels(1).awaiting(1), puts("a", "1").awaiting(1), asksProgress().awaiting(1)}
	})
	fromStart("progress-after-past", 1, 2, asksProgress().awaiting(1), puts("a", "4"))
	add("progress-notify", creates(&pb.WatchCreateRequest{Key: b("a"), ProgressNotify: true}), puts("a", "1"))

	add("stream-empty-request", move{request: &pb.WatchRequest{}}, creates(key("a")), move{request: &pb.WatchRequest{}}, puts("a", "1"))
	add("stream-half-closed", creates(key("a")), move{halfClose: true}, puts("a", "1").awaiting(1), puts("a", "2").awaiting(1))
	add("stream-same-key-twice", creates(key("a")), creates(key("a")), puts("a", "1"), deletes("a", ""))
	add("stream-refusal-beside-watch", creates(key("a")), creates(&pb.WatchCreateRequest{Key: b("b"), RangeEnd: b("a")}), creates(since("a", -5)), puts("a", "1"))
	add("stream-with-leader", creates(key("a")), puts("a", "1"))
	steps[len(steps)-1] = steps[len(steps)-1].with("hasleader", "true")

	// Compaction at the end: it takes the history of the scenarios before.
	fromCompacted := func(name string, start, awaited int64, after ...move) {
		from(name, func(now int64) []move {
			moves := append([]move{}, three...)
			moves = append(moves, beside(compact("", now+2)), creates(&pb.WatchCreateRequest{Key: b("a"), StartRevision: now + start, PrevKv: true}).awaiting(int(awaited)))
			return append(moves, after...)
		})
	}
	fromCompacted("compacted-before", 1, 2, puts("a", "4"))
	fromCompacted("compacted-long-before", -1, 2)
	fromCompacted("compacted-exactly", 2, 2, puts("a", "4"))
	fromCompacted("compacted-after", 3, 2, puts("a", "4"))
	fromCompacted("compacted-id-is-free", 1, 2, creates(own(1)), cancels(0), puts("a", "4"))
	from("compacted-while-live", func(now int64) []move {
		return []move{creates(previous), puts("a", "1"), puts("a", "2").awaiting(2), beside(compact("", now+2)), puts("a", "3")}
	})
	add("compacted-first-revision", creates(since("a", 1)).awaiting(2))
	return steps
}
