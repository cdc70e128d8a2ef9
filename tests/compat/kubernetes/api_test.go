package kubernetes

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"sigs.k8s.io/yaml"

	"kontiki/tests/member"
)

// retryInterval is between two attempts of a request.
const retryInterval = 20 * time.Millisecond

// api is an administrator's client of one API server.
type api struct {
	url    string
	client *http.Client
}

// refusal is the Status of a failed request.
type refusal struct {
	Code    int
	Message string
}

func (r *refusal) Error() string { return fmt.Sprint(r.Code, " ", r.Message) }

// codeOf returns the HTTP status of an error, or zero.
func codeOf(err error) int {
	if refused := new(refusal); errors.As(err, &refused) {
		return refused.Code
	}
	return 0
}

// isRefusal reports whether an error says that the request is wrong, and not that the API server or its store is in trouble.
func isRefusal(err error) bool {
	return codeOf(err)/100 == 4 && codeOf(err) != http.StatusTooManyRequests
}

// connect waits until the host's API server is ready.
func (h *host) connect() *api {
	h.t.Helper()
	var config struct {
		Users []struct {
			User struct {
				Certificate []byte `json:"client-certificate-data"`
				Key         []byte `json:"client-key-data"`
			}
		}
	}
	member.Must(0, yaml.Unmarshal(h.read("/etc/kubernetes/super-admin.conf"), &config))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(h.read("/etc/kubernetes/pki/ca.crt"))
	own := member.Must(tls.X509KeyPair(config.Users[0].User.Certificate, config.Users[0].User.Key))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}, ForceAttemptHTTP2: true}
	a := &api{url: "https://" + h.address + ":6443", client: &http.Client{Transport: transport}}
	for _, path := range []string{"/readyz", "/api/v1/namespaces/default"} {
		member.Await(h.t, func() error { return a.call(h.t.Context(), http.MethodGet, path, "", nil) })
	}
	return a
}

// open sends a request with a body in JSON, and returns the body of a successful response.
func (a *api) open(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request := member.Must(http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewBufferString(body)))
	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode/100 == 2 {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return nil, &refusal{response.StatusCode, string(text)}
}

// call makes one attempt of a request, and decodes the response unless into is nil.
func (a *api) call(ctx context.Context, method, path, body string, into any) error {
	response, err := a.open(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer response.Close()
	text, err := io.ReadAll(response)
	if err != nil || into == nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// settled repeats a call until its outcome is certain.
func (a *api) settled(ctx context.Context, method, path, body string, into any) error {
	return settle(ctx, func() error { return a.call(ctx, method, path, body, into) })
}

// create makes an object. An earlier attempt may have got through.
func (a *api) create(ctx context.Context, path, body string) error {
	if err := a.settled(ctx, http.MethodPost, path, body, nil); codeOf(err) != http.StatusConflict {
		return err
	}
	return nil
}

// uncertain counts the requests that had to be repeated, and lastError is the reason of the last one.
var (
	uncertain atomic.Int64
	lastError atomic.Value
)

// settle repeats a request until its outcome is certain. An error such as that of a lost connection does not tell whether a
// write has happened. So each write has a condition that is false afterwards, and its repetition is refused.
func settle(ctx context.Context, request func() error) error {
	for {
		err := request()
		if err == nil || isRefusal(err) {
			return err
		}
		uncertain.Add(1)
		lastError.Store(err.Error())
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return fmt.Errorf("%w; last attempt: %v", ctx.Err(), err)
		}
	}
}
