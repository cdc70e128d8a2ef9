package life

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/go/model"
)

// perform sends operations to a member of the cluster, each until it has taken effect.
func (l *life) perform(operations ...model.Operation) {
	l.performAt(oneOf(l, l.cluster...), operations...)
}

func (l *life) performAt(n *node, operations ...model.Operation) {
	for _, op := range operations {
		l.awaitSuccess(func() error {
			err := l.attempt(n, op)
			if err != nil && !model.IsTransient(err) {
				l.fail("%s: %v", op.Text, err)
			}
			return err
		})
	}
}

// attempt sends an operation once. Returns an error if it has had no effect.
func (l *life) attempt(n *node, op model.Operation) error {
	l.note("%s at %s", op.Text, n.clientURL)
	return l.settle(op, n.withClient(op.Send))
}

// performKilled kills the cluster during an operation, and starts it again.
func (l *life) performKilled(op model.Operation) {
	l.note("%s", op.Text)
	err := oneOf(l, l.cluster...).withClient(func(ctx context.Context, client *clientv3.Client) error {
		return l.killDuring(func() error { return op.Send(ctx, client) })
	})
	if err == nil {
		l.start(l.cluster...)
	}
	_ = l.settle(op, err)
}

// settle updates the model after a response. Returns the error if the operation has had no effect.
func (l *life) settle(op model.Operation, err error) error {
	after := l.State.With(op.Apply)
	if err != nil {
		l.note("  error: %v", err)
		// The restart ends the call, so that it cannot take effect after the check.
		l.kill(l.cluster...)
		l.start(l.cluster...)
		// Without authentication, a change of a password cannot be seen. So prefer the state that causes a retry.
		if l.check(l.cluster, l.State, after) != after {
			return err
		}
	}
	l.State = after
	return nil
}

// drawCompaction returns a compaction, often at the newest revision. If there is nothing to compact, it first writes.
func (l *life) drawCompaction() model.Operation {
	if max(l.State.Compacted, 1) == l.State.Revision {
		l.perform(l.DrawPut())
	}
	return model.Compaction(l.State.Revision - oneOf(l, 0, l.Random.Int64N(l.State.Revision-l.State.Compacted)))
}
