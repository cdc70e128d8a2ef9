package kubernetes

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

const (
	// namesPerWriter are used in turn, so that objects return after their deletion.
	namesPerWriter = 8
	// roundsPerDeletion leaves two of three objects in place.
	roundsPerDeletion = 3
	// lastObject ends the name of the object that a writer creates last.
	lastObject = "-last"
	// notesPerPage makes several pages of most lists.
	notesPerPage = 5
)

// writer changes notes that no other writer changes, one after the other.
type writer struct {
	name   string
	server *api
	// objects are the present versions, by name.
	objects map[string]*item
	// texts counts the texts written. Each is used once.
	texts int
	// pause is the time between two rounds.
	pause time.Duration
	// rounds hands out a value at the start of a round if anything waits for it.
	rounds chan struct{}
	// changes are those that a watch must show.
	changes  []change
	listings []*listing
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
	old := w.objects[name].version()
	if err := w.write(ctx, http.MethodPut, old); err != nil {
		return err
	}
	old.text = "late"
	if err := w.server.settled(ctx, http.MethodPut, notes+"/"+name, old.body(), nil); codeOf(err) != http.StatusConflict {
		return fmt.Errorf("update of %s at its old revision %d: got %v, want a conflict", name, old.revision, err)
	}
	if err := w.write(ctx, http.MethodPatch, w.objects[name].version()); err != nil {
		return err
	}
	if round%roundsPerDeletion == 0 {
		if err := w.delete(ctx, w.objects[name]); err != nil {
			return err
		}
	}
	listed, err := list(ctx, w.server, notes, notesPerPage)
	w.listings = append(w.listings, listed)
	return err
}

func (w *writer) create(ctx context.Context, name string) error {
	return w.write(ctx, http.MethodPost, object{name: name})
}

// delete deletes an object, and checks that it is gone.
func (w *writer) delete(ctx context.Context, old *item) error {
	name := old.Metadata.Name
	condition := fmt.Sprintf(`{"preconditions": {"uid": %q, "resourceVersion": "%d"}}`, old.Metadata.UID, old.Metadata.ResourceVersion)
	// Not found: an earlier attempt deleted it. If it was lost instead, no watch shows a deletion.
	if err := w.server.settled(ctx, http.MethodDelete, notes+"/"+name, condition, nil); err != nil && codeOf(err) != http.StatusNotFound {
		return fmt.Errorf("delete %s: %w", name, err)
	}
	delete(w.objects, name)
	w.changes = append(w.changes, change{"DELETED", object{name: name, text: old.Text}})
	if err := w.server.settled(ctx, http.MethodGet, notes+"/"+name, "", nil); codeOf(err) != http.StatusNotFound {
		return fmt.Errorf("get %s after its deletion: got error %v, want not found", name, err)
	}
	return nil
}

// write gives a new text to a version of a note, and notes the change.
func (w *writer) write(ctx context.Context, method string, note object) error {
	w.texts++
	note.text = fmt.Sprintf("%s/%d", w.name, w.texts)
	kind, path := "MODIFIED", notes+"/"+note.name
	if method == http.MethodPost {
		kind, path = "ADDED", notes
	}
	written := new(item)
	err := w.server.settled(ctx, method, path, note.body(), written)
	// An earlier attempt got through if the object has the new text.
	if codeOf(err) == http.StatusConflict && w.server.settled(ctx, http.MethodGet, notes+"/"+note.name, "", written) == nil &&
		written.Text == note.text {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, note.name, err)
	}
	w.objects[note.name] = written
	w.changes = append(w.changes, change{kind, written.version()})
	return nil
}

// body is the note in JSON. A revision of zero makes a new one.
func (o object) body() string {
	return fmt.Sprintf(`{"apiVersion": "example.com/v1", "kind": "Note", "metadata": {"name": %q, "resourceVersion": "%d"}, "text": %q}`,
		o.name, o.revision, o.text)
}
