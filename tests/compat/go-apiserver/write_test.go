package apiserver

import (
	"context"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/sample-apiserver/pkg/apis/wardle/v1alpha1"
)

const (
	// namesPerWriter are used in turn, so that objects return after their deletion.
	namesPerWriter = 8
	// roundsPerDeletion leaves two of three objects in place.
	roundsPerDeletion = 3
	// lastObject ends the name of the object that a writer creates last.
	lastObject = "-last"
)

// writer changes objects that no other writer changes, one after the other.
type writer struct {
	name   string
	client flunders
	// objects are the present versions, by name.
	objects map[string]*v1alpha1.Flunder
	// references counts the values written. Each is used once.
	references int
	// pause is the time between two rounds.
	pause time.Duration
	// rounds hands out a value at the start of a round if anything waits for it.
	rounds chan struct{}
	// changes are those that a watch must show.
	changes  []change
	listings []*listing
}

func newWriter(name string, client flunders) *writer {
	return &writer{name: name, client: client, objects: map[string]*v1alpha1.Flunder{}, rounds: make(chan struct{})}
}

func (w *writer) owns(name string) bool { return strings.HasPrefix(name, w.name+"-") }

// run does rounds until it is stopped.
func (w *writer) run(ctx context.Context, stop <-chan struct{}) error {
	for round := 0; ; round++ {
		select {
		case <-stop:
			return w.create(ctx, w.name+lastObject)
		case w.rounds <- struct{}{}:
		default:
		}
		if err := w.round(ctx, round); err != nil {
			return fmt.Errorf("round %d of %s: %w", round, w.name, err)
		}
		time.Sleep(w.pause)
	}
}

// round changes one object in each way, and lists all objects.
func (w *writer) round(ctx context.Context, round int) error {
	name := fmt.Sprintf("%s-%d", w.name, round%namesPerWriter)
	if w.objects[name] == nil {
		if err := w.create(ctx, name); err != nil {
			return err
		}
	}
	old := w.objects[name]
	if err := w.update(ctx, old); err != nil {
		return err
	}
	if err := w.updateOld(ctx, old); err != nil {
		return err
	}
	if err := w.patch(ctx, w.objects[name]); err != nil {
		return err
	}
	if round%roundsPerDeletion == 0 {
		if err := w.delete(ctx, w.objects[name]); err != nil {
			return err
		}
	}
	listed, err := list(ctx, w.client)
	w.listings = append(w.listings, listed)
	return err
}

func (w *writer) create(ctx context.Context, name string) error {
	flunder := &v1alpha1.Flunder{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: v1alpha1.FlunderSpec{Reference: w.reference()}}
	return w.write(ctx, watch.Added, name, flunder.Spec.Reference, func() (*v1alpha1.Flunder, error) {
		return w.client.Create(ctx, flunder, metav1.CreateOptions{})
	})
}

func (w *writer) update(ctx context.Context, old *v1alpha1.Flunder) error {
	flunder := old.DeepCopy()
	flunder.Spec.Reference = w.reference()
	return w.write(ctx, watch.Modified, old.Name, flunder.Spec.Reference, func() (*v1alpha1.Flunder, error) {
		return w.client.Update(ctx, flunder, metav1.UpdateOptions{})
	})
}

// updateOld sends an update of a version that was replaced. It must be a conflict.
func (w *writer) updateOld(ctx context.Context, old *v1alpha1.Flunder) error {
	flunder := old.DeepCopy()
	flunder.Spec.Reference = w.reference()
	err := settle(ctx, func() error {
		_, err := w.client.Update(ctx, flunder, metav1.UpdateOptions{})
		return err
	})
	if !apierrors.IsConflict(err) {
		return fmt.Errorf("update of %s at its old revision %s: got %v, want a conflict", old.Name, old.ResourceVersion, err)
	}
	return nil
}

func (w *writer) patch(ctx context.Context, old *v1alpha1.Flunder) error {
	reference := w.reference()
	patch := fmt.Sprintf(`{"metadata": {"resourceVersion": %q}, "spec": {"reference": %q}}`, old.ResourceVersion, reference)
	return w.write(ctx, watch.Modified, old.Name, reference, func() (*v1alpha1.Flunder, error) {
		return w.client.Patch(ctx, old.Name, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	})
}

// delete deletes an object, and checks that it is gone.
func (w *writer) delete(ctx context.Context, old *v1alpha1.Flunder) error {
	condition := metav1.Preconditions{UID: &old.UID, ResourceVersion: &old.ResourceVersion}
	err := settle(ctx, func() error {
		return w.client.Delete(ctx, old.Name, metav1.DeleteOptions{Preconditions: &condition})
	})
	// Not found: an earlier attempt deleted it. If it was lost instead, no watch shows a deletion.
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete %s: %w", old.Name, err)
	}
	delete(w.objects, old.Name)
	w.changes = append(w.changes, change{watch.Deleted, object{name: old.Name, reference: old.Spec.Reference}})
	if found, err := w.get(ctx, old.Name); !apierrors.IsNotFound(err) {
		return fmt.Errorf("get %s after its deletion: got %+v and error %v, want not found", old.Name, found, err)
	}
	return nil
}

// write sends a request that sets a new reference, and notes the change.
func (w *writer) write(ctx context.Context, kind watch.EventType, name, reference string,
	request func() (*v1alpha1.Flunder, error)) error {
	var written *v1alpha1.Flunder
	err := settle(ctx, func() (err error) {
		written, err = request()
		return err
	})
	if apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) {
		// An earlier attempt got through if the object has the new reference.
		if found, notFound := w.get(ctx, name); notFound == nil && found.Spec.Reference == reference {
			written, err = found, nil
		}
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", kind, name, err)
	}
	w.objects[name] = written
	w.changes = append(w.changes, change{kind, versionOf(written)})
	return nil
}

func (w *writer) get(ctx context.Context, name string) (*v1alpha1.Flunder, error) {
	var found *v1alpha1.Flunder
	err := settle(ctx, func() (err error) {
		found, err = w.client.Get(ctx, name, metav1.GetOptions{})
		return err
	})
	return found, err
}

func (w *writer) reference() string {
	w.references++
	return fmt.Sprintf("%s/%d", w.name, w.references)
}
