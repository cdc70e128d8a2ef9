package wire

import (
	"flag"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// seed chooses the random requests; the same one gives the same requests.
var seed = flag.Uint64("seed", 20_261_121, "seed of the random chapters")

const (
	// randomRequests is the length of each chapter.
	randomRequests = 400
	// nestingMax is how deep random transactions go.
	nestingMax = 3
)

// dice makes random requests that are valid in form, most of them transactions that write a few keys in every way.
//
// No transaction keeps the value of a key that it deletes: etcd stops at one. Transactions with several reasons to be
// refused are only for the newest etcd, because versions check them in a different order.
type dice struct {
	*rand.Rand
	// newest allows requests to which an older etcd responds differently.
	newest bool
	// keeps allows ignore_value and ignore_lease in the present transaction. Without it, ranges may name a revision and
	// deletions may have no end.
	keeps bool
}

// randomSteps are random requests to a few keys. Sorting keeps equal ones in key order as long as they are few.
func randomSteps(chapter string, newest bool) []step {
	d := &dice{Rand: rand.New(rand.NewPCG(*seed, 0)), newest: newest}
	var steps []step
	for i := range randomRequests {
		d.keeps = d.chance(4)
		id := fmt.Sprintf("%s/%d", chapter, i)
		var s step
		if newest && d.chance(10) {
			steps = append(steps, d.newestStep(id))
			continue
		}
		switch d.IntN(8) {
		case 0:
			s = put(id, d.put())
		case 1:
			s = remove(id, d.deletion())
		case 2:
			s = get(id, d.read())
		default:
			s = txn(id, d.transaction(0))
		}
		s.undecided = true
		steps = append(steps, s)
	}
	return steps
}

// newestStep is a compaction or a streamed range. The older etcd keeps its whole history for the comparison at the end.
func (d *dice) newestStep(id string) step {
	s := compact(id, d.Int64N(60))
	if !d.chance(4) {
		s.method, s.request = kvRangeStream, d.read()
	}
	s.undecided = true
	return s
}

// chance is true once in n times.
func (d *dice) chance(n int) bool { return d.IntN(n) == 0 }

func (d *dice) key() []byte { return b([]string{"a", "b", "c", "d", "e", "f"}[d.IntN(6)]) }

// end is the end of an interval: none, a key, or the end of all keys.
func (d *dice) end(open bool) []byte {
	switch d.IntN(4) {
	case 0, 1:
		return nil
	case 2:
		if open {
			return []byte{0}
		}
	}
	return d.key()
}

func (d *dice) put() *pb.PutRequest {
	request := &pb.PutRequest{Key: d.key(), Value: b(fmt.Sprint(d.IntN(4))), PrevKv: d.chance(2)}
	if d.newest && d.chance(20) {
		// No such lease.
		request.Lease = 7
	} else if d.keeps && d.chance(2) {
		request.IgnoreLease = true
		if d.chance(2) {
			request.IgnoreValue, request.Value = true, nil
		}
	}
	return request
}

func (d *dice) deletion() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: d.key(), RangeEnd: d.end(!d.keeps), PrevKv: d.chance(2)}
}

func (d *dice) read() *pb.RangeRequest {
	request := &pb.RangeRequest{
		Key:        d.key(),
		RangeEnd:   d.end(true),
		SortOrder:  pb.RangeRequest_SortOrder(d.IntN(3)),
		SortTarget: pb.RangeRequest_SortTarget(d.IntN(5)),
		CountOnly:  d.chance(8),
		KeysOnly:   d.chance(8),
	}
	if request.KeysOnly {
		// Other targets need the values.
		request.SortTarget = pb.RangeRequest_KEY
	}
	if d.chance(3) {
		request.Limit = d.Int64N(5)
	}
	if (d.newest || !d.keeps) && d.chance(4) {
		request.Revision = d.Int64N(60)
	}
	if d.chance(6) {
		request.MinModRevision = d.Int64N(80)
	}
	if d.chance(6) {
		request.MaxCreateRevision = d.Int64N(80)
	}
	return request
}

func (d *dice) compare() *pb.Compare {
	end := string(d.end(true))
	result := pb.Compare_CompareResult(d.IntN(4))
	target := pb.Compare_CompareTarget(d.IntN(4))
	return compareWith(string(d.key()), end, target, result, d.Int64N(20), fmt.Sprint(d.IntN(4)))
}

func (d *dice) transaction(depth int) *pb.TxnRequest {
	request := &pb.TxnRequest{Success: d.operations(depth), Failure: d.operations(depth)}
	for d.chance(2) {
		request.Compare = append(request.Compare, d.compare())
	}
	return request
}

func (d *dice) operations(depth int) []*pb.RequestOp {
	var list []*pb.RequestOp
	for range d.IntN(4) {
		switch d.IntN(7) {
		case 0, 1:
			list = append(list, opPut(d.put()))
		case 2:
			list = append(list, opDelete(d.deletion()))
		case 3:
			list = append(list, opRange(d.read()))
		default:
			if depth < nestingMax {
				list = append(list, opTxn(d.transaction(depth+1)))
			}
		}
	}
	return list
}
