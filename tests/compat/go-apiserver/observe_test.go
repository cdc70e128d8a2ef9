package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/sample-apiserver/pkg/apis/wardle/v1alpha1"
)

const (
	// retryInterval is between two attempts of a request.
	retryInterval = 20 * time.Millisecond
	// pageSize makes several pages of most lists.
	pageSize = 5
)

// object is one version of a flunder.
type object struct {
	name, reference string
	revision        int64
}

// change is an event of a watch.
type change struct {
	kind watch.EventType
	object
}

// listing is a whole list.
type listing struct {
	revision int64
	// objects are found by name.
	objects map[string]object
}

// list reads all objects in pages. Each page must be of the same revision.
func list(ctx context.Context, client flunders) (*listing, error) {
	listed := &listing{objects: map[string]object{}}
	options := metav1.ListOptions{Limit: pageSize}
	var count int64
	for {
		var page *v1alpha1.FlunderList
		err := settle(ctx, func() (err error) {
			page, err = client.List(ctx, options)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list: %w", err)
		}
		for _, item := range page.Items {
			listed.objects[item.Name] = versionOf(&item)
		}
		revision, known := revisionOf(page.ResourceVersion), int64(len(listed.objects))
		if page.RemainingItemCount != nil {
			known += *page.RemainingItemCount
		}
		if options.Continue == "" {
			listed.revision, count = revision, known
		} else if revision != listed.revision || known != count {
			return nil, fmt.Errorf("list of %d objects at revision %d has a page with %d at %d", count, listed.revision, known, revision)
		}
		if page.Continue == "" {
			return listed, nil
		}
		options.Continue = page.Continue
	}
}

// follow collects the changes after a revision, until it has the last one of each writer. It replaces a watch that has failed
// or shown enough changes by one that goes on from there.
func follow(ctx context.Context, client flunders, revision int64, writers, changesPerWatch int) ([]change, error) {
	var history []change
	for writers > 0 {
		var events watch.Interface
		err := settle(ctx, func() (err error) {
			events, err = client.Watch(ctx, metav1.ListOptions{
				ResourceVersion:     strconv.FormatInt(revision, 10),
				AllowWatchBookmarks: true,
			})
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("watch from revision %d: %w", revision, err)
		}
		for count := 0; count < changesPerWatch && writers > 0; count++ {
			event, open := <-events.ResultChan()
			if !open {
				break
			}
			if event.Type == watch.Error {
				if err := apierrors.FromObject(event.Object); isRefusal(err) {
					return nil, fmt.Errorf("watch at revision %d: %w", revision, err)
				}
				break
			}
			version := versionOf(event.Object.(*v1alpha1.Flunder))
			if version.revision < revision || version.revision == revision && event.Type != watch.Bookmark {
				return nil, fmt.Errorf("watch at revision %d: late or repeated: %s %+v", revision, event.Type, version)
			}
			revision = version.revision
			if event.Type == watch.Bookmark {
				continue
			}
			history = append(history, change{event.Type, version})
			if strings.HasSuffix(version.name, lastObject) {
				writers--
			}
		}
		events.Stop()
	}
	return history, nil
}

// uncertain counts the requests that had to be repeated, and lastError is the reason of the last one.
var (
	uncertain atomic.Int64
	lastError atomic.Value
)

// settle repeats a request until its outcome is certain. An error such as that of a lost connection does not tell whether a
// write has happened. So each write has a condition that is false afterwards, and its repetition is refused.
func settle(ctx context.Context, request func() error) error {
	var last error
	err := wait.PollUntilContextCancel(ctx, retryInterval, true, func(context.Context) (bool, error) {
		last = request()
		if last == nil || isRefusal(last) {
			return true, nil
		}
		uncertain.Add(1)
		lastError.Store(last.Error())
		return false, nil
	})
	if err != nil {
		return fmt.Errorf("%w; last attempt: %v", err, last)
	}
	return last
}

// isRefusal reports whether an error says that the request is wrong, and not that the API server or its store is in trouble.
func isRefusal(err error) bool {
	var status apierrors.APIStatus
	return errors.As(err, &status) && status.Status().Code < http.StatusInternalServerError
}

func versionOf(flunder *v1alpha1.Flunder) object {
	return object{name: flunder.Name, reference: flunder.Spec.Reference, revision: revisionOf(flunder.ResourceVersion)}
}

// revisionOf is the revision of the store that a resource version stands for.
func revisionOf(resourceVersion string) int64 {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	if err != nil {
		panic(err)
	}
	return revision
}
