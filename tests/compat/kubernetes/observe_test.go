package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

const (
	// notes is the path of the custom resources that writers change.
	notes = "/apis/example.com/v1/namespaces/default/notes"
	// notesDefinition defines them.
	notesDefinition = `{"metadata": {"name": "notes.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
		"names": {"kind": "Note", "plural": "notes"}, "versions": [{"name": "v1", "served": true, "storage": true,
		"schema": {"openAPIV3Schema": {"type": "object", "properties": {"text": {"type": "string"}}}}}]}}`
)

// item is an object as the API server sends it. Only notes and config maps have a text.
type item struct {
	Metadata struct {
		Name, UID       string
		ResourceVersion int64 `json:",string"`
	}
	Text string
	Data struct{ Text string }
}

// object is one version of a note or a config map.
type object struct {
	name, text string
	revision   int64
}

func (i *item) version() object {
	return object{i.Metadata.Name, i.Text + i.Data.Text, i.Metadata.ResourceVersion}
}

// change is an event of a watch.
type change struct {
	kind string
	object
}

// listing is a whole list.
type listing struct {
	revision int64
	// objects are found by name.
	objects map[string]object
}

// list reads all objects in pages. Each page must be of the same revision. It begins again after a compaction.
func list(ctx context.Context, server *api, path string, pageSize int) (*listing, error) {
	listed := &listing{objects: map[string]object{}}
	var count int64
	for next := ""; ; {
		var page struct {
			Metadata struct {
				ResourceVersion    int64 `json:",string"`
				Continue           string
				RemainingItemCount int64
			}
			Items []item
		}
		err := server.settled(ctx, http.MethodGet, fmt.Sprintf("%s?limit=%d&continue=%s", path, pageSize, url.QueryEscape(next)), "", &page)
		if codeOf(err) == http.StatusGone && next != "" {
			return list(ctx, server, path, pageSize)
		}
		if err != nil {
			return nil, fmt.Errorf("list: %w", err)
		}
		for _, item := range page.Items {
			listed.objects[item.Metadata.Name] = item.version()
		}
		revision, known := page.Metadata.ResourceVersion, int64(len(listed.objects))+page.Metadata.RemainingItemCount
		if next == "" {
			listed.revision, count = revision, known
		} else if revision != listed.revision || known != count {
			return nil, fmt.Errorf("list of %d objects at revision %d has a page with %d at %d", count, listed.revision, known, revision)
		}
		if next = page.Metadata.Continue; next == "" {
			return listed, nil
		}
	}
}

// follow collects the changes after a revision, until it has the last one of each writer. It replaces a watch that has failed
// or shown enough changes by one that goes on from there.
func follow(ctx context.Context, server *api, revision int64, writers, changesPerWatch int) ([]change, error) {
	var history []change
	for writers > 0 {
		var body io.ReadCloser
		err := settle(ctx, func() (err error) {
			body, err = server.open(ctx, http.MethodGet, fmt.Sprint(notes, "?watch=1&allowWatchBookmarks=true&resourceVersion=", revision), "")
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("watch from revision %d: %w", revision, err)
		}
		events := json.NewDecoder(body)
		for count := 0; count < changesPerWatch && writers > 0; count++ {
			var event struct {
				Type   string
				Object struct {
					item
					refusal
				}
			}
			if events.Decode(&event) != nil {
				break
			}
			if event.Type == "ERROR" {
				if err := &event.Object.refusal; isRefusal(err) {
					return nil, fmt.Errorf("watch at revision %d: %w", revision, err)
				}
				break
			}
			version := event.Object.version()
			if version.revision < revision || version.revision == revision && event.Type != "BOOKMARK" {
				return nil, fmt.Errorf("watch at revision %d: late or repeated: %s %+v", revision, event.Type, version)
			}
			revision = version.revision
			if event.Type == "BOOKMARK" {
				continue
			}
			history = append(history, change{event.Type, version})
			if strings.HasSuffix(version.name, lastObject) {
				writers--
			}
		}
		_ = body.Close()
	}
	return history, nil
}
