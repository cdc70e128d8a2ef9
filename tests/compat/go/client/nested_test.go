package client

import (
	"context"
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// nestingDepth is a number of transactions inside each other that etcd accepts with its default limits.
const nestingDepth = 120

// TestNestedThroughMembers: transactions inside each other work through every member, whether it leads or forwards them.
func TestNestedThroughMembers(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
			defer cancel()
			for i, m := range member.Cluster(t, kind, 3) {
				client := dial(t, m.Address)
				value := fmt.Sprint(i)
				operation := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("k", value), clientv3.OpGet("k")}, nil)
				for range nestingDepth - 2 {
					operation = clientv3.OpTxn(nil, []clientv3.Op{operation}, nil)
				}
				responses := answer(client.Txn(ctx).Then(operation).Commit()).or(t).Responses
				for range nestingDepth - 1 {
					check(t, "operations", len(responses), 1)
					responses = responses[0].GetResponseTxn().Responses
				}
				check(t, "innermost operations", len(responses), 2)
				check(t, "value", string(responses[1].GetResponseRange().Kvs[0].Value), value)
			}
		})
	}
}
