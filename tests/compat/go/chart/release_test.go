//go:build chart

package chart

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	// setName is the name of the StatefulSet of the release "db".
	setName = "db-kontiki"
	// passwordStem begins each root password.
	passwordStem = "s3cr\u00e9t $(x) "
)

// release is an installed chart with its pods.
type release struct {
	*kubernetes
	t               *testing.T
	namespace, home string
	replicas        int
	spec            podSpec
	// password is that of root, or empty.
	password string
	// values are those of the installation.
	values []string
	tls    *tls.Config
	// mutex guards pods against the load. Only the test changes them.
	mutex sync.Mutex
	pods  map[int]*pod
}

// install installs a release with one replica, and starts no pod.
func (k *kubernetes) install(t *testing.T, values ...string) *release {
	r := &release{kubernetes: k, t: t, namespace: k.namespace(t), home: t.TempDir(), pods: map[int]*pod{}}
	// At the default cost, a login at a debug build takes seconds.
	r.values = append([]string{image, "replicas=1", "backup.enabled=true", "backup.keep=1", "extraArgs={--bcrypt-cost=4}"}, values...)
	check(t, r.apply("install", r.values...))
	return r
}

// apply runs helm's install or upgrade, and reads the StatefulSet.
func (r *release) apply(command string, values ...string) error {
	flags := append([]string{command, "db", chartPath, "--namespace", r.namespace}, sets(values...)...)
	if command == "upgrade" {
		flags = append(flags, "--reuse-values")
	}
	if _, err := r.helm(flags...); err != nil {
		return err
	}
	var set struct {
		Spec struct {
			Replicas int
			Template struct{ Spec podSpec }
		}
	}
	r.get("/apis/apps/v1", "statefulsets/"+setName, &set)
	r.replicas, r.spec = set.Spec.Replicas, set.Spec.Template.Spec
	return nil
}

func (r *release) get(group, object string, result any) {
	r.t.Helper()
	check(r.t, r.call("GET", group+"/namespaces/"+r.namespace+"/"+object, "", result))
}

func (r *release) secret(name string) map[string][]byte {
	var object struct{ Data map[string][]byte }
	r.get("/api/v1", "secrets/"+name, &object)
	return object.Data
}

// setPassword creates or replaces the Secret "root".
func (r *release) setPassword(password string) {
	method, path := "POST", "/api/v1/namespaces/"+r.namespace+"/secrets"
	if r.password != "" {
		method, path = "PUT", path+"/root"
	}
	check(r.t, r.call(method, path, fmt.Sprintf("{metadata: {name: root}, stringData: {password: %q}}", password), nil))
	r.password = password
}

// trust makes the test's client use TLS, with the CA of the chart.
func (r *release) trust() {
	r.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	r.tls.RootCAs.AppendCertsFromPEM(r.secret(setName + "-client-tls")["ca.crt"])
}

func (r *release) service() string { return setName + "." + r.namespace + ".svc.cluster.local" }

func (r *release) host(ordinal int) string {
	return fmt.Sprintf("%s-%d.%s-peers.%s.svc.cluster.local", setName, ordinal, setName, r.namespace)
}

func (r *release) volume(ordinal int) string {
	return filepath.Join(r.home, fmt.Sprint("data-", ordinal))
}

func (r *release) start(ordinals ...int) {
	for _, ordinal := range ordinals {
		p := r.startPod(fmt.Sprint(setName, "-", ordinal), r.spec, map[string]string{"data": r.volume(ordinal)})
		r.names.set(r.host(ordinal), p.address, lateQueries)
		r.mutex.Lock()
		r.pods[ordinal] = p
		r.mutex.Unlock()
	}
}

// stop deletes pods at the same time. With SIGTERM, they must exit in order.
func (r *release) stop(signal syscall.Signal, ordinals ...int) {
	for _, ordinal := range ordinals {
		check(r.t, r.pods[ordinal].process.Process.Signal(signal))
	}
	for _, ordinal := range ordinals {
		if signal == syscall.SIGTERM {
			r.pods[ordinal].awaitExit(r.t, 0)
		}
		r.pods[ordinal].kill()
		r.mutex.Lock()
		delete(r.pods, ordinal)
		r.mutex.Unlock()
	}
}

// wipe deletes pods with their volumes.
func (r *release) wipe(ordinals ...int) {
	r.stop(syscall.SIGKILL, ordinals...)
	for _, ordinal := range ordinals {
		check(r.t, os.RemoveAll(r.volume(ordinal)))
	}
}

// scale upgrades the release. As in Kubernetes, pods come and go at once, and the others get the new number later.
func (r *release) scale(replicas int, values ...string) {
	before, spec := r.replicas, r.spec
	check(r.t, r.apply("upgrade", append(values, fmt.Sprint("replicas=", replicas))...))
	if !reflect.DeepEqual(spec, r.spec) {
		r.t.Fatal("scaling restarts the pods")
	}
	for ordinal := before - 1; ordinal >= replicas; ordinal-- {
		r.stop(syscall.SIGTERM, ordinal)
		r.names.set(r.host(ordinal), nil, lateQueries)
	}
	for ordinal := before; ordinal < replicas; ordinal++ {
		r.start(ordinal)
	}
}

// sync updates the ConfigMaps and Secrets in all pods.
func (r *release) sync() {
	for _, p := range r.pods {
		r.project(p.name, p.spec)
	}
}

type listedMember struct {
	ID, Name  string
	IsLearner bool
}

// awaitMembers waits until all pods are ready and are the only members. It returns their ids by ordinal.
func (r *release) awaitMembers() (ids []string) {
	r.t.Helper()
	c, period := r.newClient(), time.Tick(200*time.Millisecond)
	member.Await(r.t, func() error {
		<-period
		for _, p := range r.pods {
			if err := p.isReady(); err != nil {
				return err
			}
		}
		var list struct{ Members []listedMember }
		if err := c.call("cluster/member/list", map[string]bool{"linearizable": true}, &list); err != nil {
			return err
		}
		ids = nil
		for ordinal := range r.replicas {
			at := slices.IndexFunc(list.Members, func(m listedMember) bool { return m.Name == r.pods[ordinal].name && !m.IsLearner })
			if at < 0 || len(list.Members) != r.replicas {
				return fmt.Errorf("the members are %v", list.Members)
			}
			ids = append(ids, list.Members[at].ID)
		}
		return nil
	})
	return ids
}

// client calls the JSON gateway of any pod, as through the Service.
type client struct {
	http                 *http.Client
	url, password, token string
}

func (r *release) newClient() *client {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		r.mutex.Lock()
		pods := slices.Collect(maps.Values(r.pods))
		r.mutex.Unlock()
		if len(pods) == 0 {
			return nil, errors.New("no pod runs")
		}
		p := pods[rand.IntN(len(pods))]
		return (&net.Dialer{Timeout: time.Second}).DialContext(ctx, network, p.address.String()+":2379")
	}
	c := &client{url: "http://" + r.service() + ":2379/v3/", password: r.password}
	if r.tls != nil {
		c.url = "https" + c.url[len("http"):]
	}
	c.http = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DialContext: dial, TLSClientConfig: r.tls}}
	return c
}

// call logs in first, if necessary. After an error, the next call goes to another pod.
func (c *client) call(path string, request, response any) (err error) {
	post := func(path string, request, response any) error {
		call := member.Must(http.NewRequest("POST", c.url+path, bytes.NewReader(member.Must(json.Marshal(request)))))
		if c.token != "" {
			call.Header.Set("Authorization", c.token)
		}
		return send(c.http, call, response)
	}
	if c.password != "" && c.token == "" {
		var login struct{ Token string }
		err = post("auth/authenticate", map[string]string{"name": "root", "password": c.password}, &login)
		c.token = login.Token
	}
	if err == nil {
		err = post(path, request, response)
	}
	if err != nil {
		c.token = ""
		c.http.CloseIdleConnections()
	}
	return err
}

// load writes new keys all the time, and remembers the acknowledged ones.
type load struct {
	release      *release
	mutex        sync.Mutex
	acknowledged []string
	stop         func()
}

// prefixes are those of the load's keys. With shards, each is in another one.
var prefixes = []string{"/a/", "/b/"}

func (r *release) startLoad() *load {
	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	l := &load{release: r, stop: func() { cancel(); writers.Wait() }}
	r.t.Cleanup(l.stop)
	for _, prefix := range prefixes {
		c := r.newClient()
		writers.Go(func() {
			pace := time.Tick(50 * time.Millisecond)
			for number := 0; ctx.Err() == nil; number++ {
				key := fmt.Sprint(prefix, number)
				if c.call("kv/put", map[string][]byte{"key": []byte(key), "value": []byte(key)}, nil) == nil {
					l.mutex.Lock()
					l.acknowledged = append(l.acknowledged, key)
					l.mutex.Unlock()
				}
				<-pace
			}
		})
	}
	return l
}

func (l *load) keys() []string {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return slices.Clone(l.acknowledged)
}

// verify waits for further writes to each prefix, and then checks all acknowledged ones.
func (l *load) verify() {
	t, before := l.release.t, len(l.keys())
	t.Helper()
	member.Await(t, func() error {
		for _, prefix := range prefixes {
			if !slices.ContainsFunc(l.keys()[before:], func(key string) bool { return key[:len(prefix)] == prefix }) {
				return fmt.Errorf("no write to %s is acknowledged", prefix)
			}
		}
		return nil
	})
	l.release.checkKeys(l.keys())
}

func (r *release) checkKeys(keys []string) {
	r.t.Helper()
	found := map[string]string{}
	for _, prefix := range prefixes {
		var response struct{ Kvs []struct{ Key, Value []byte } }
		member.Await(r.t, func() error {
			return r.newClient().call("kv/range", map[string][]byte{"key": []byte(prefix), "range_end": []byte(prefix + "z")}, &response)
		})
		for _, pair := range response.Kvs {
			found[string(pair.Key)] = string(pair.Value)
		}
	}
	for _, key := range keys {
		if found[key] != key {
			r.t.Fatalf("the acknowledged write of %s is lost", key)
		}
	}
}
