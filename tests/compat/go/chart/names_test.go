//go:build chart

package chart

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
	"kontiki/tests/member"
)

const (
	hubAddress = "10.0.0.1"
	// lateQueries is the number of queries for which a name keeps its former address, or stays unknown, as in a cache.
	lateQueries = 4
)

type nameServer struct {
	mutex   sync.Mutex
	records map[string]*record
	// queries counts the queries for IPv4 addresses, by sender and name.
	queries map[string]int
}

type record struct {
	address, former net.IP
	late            int
}

func startNameServer(t *testing.T) *nameServer {
	socket := member.Must(net.ListenPacket("udp", hubAddress+":53"))
	t.Cleanup(func() { _ = socket.Close() })
	server := &nameServer{records: map[string]*record{}, queries: map[string]int{}}
	go func() {
		buffer := make([]byte, 1500)
		for {
			size, from, err := socket.ReadFrom(buffer)
			if err != nil {
				return
			}
			var query dnsmessage.Message
			if query.Unpack(buffer[:size]) == nil && len(query.Questions) == 1 {
				_, _ = socket.WriteTo(member.Must(server.respond(from.(*net.UDPAddr).IP, query.ID, query.Questions[0]).Pack()), from)
			}
		}
	}()
	return server
}

// set gives a name an address, or removes it for nil. The change takes effect after some queries.
func (s *nameServer) set(name string, address net.IP, late int) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	next := &record{address: address, late: late}
	if old := s.records[name]; old != nil {
		next.former = old.address
	}
	s.records[name] = next
}

// awaitQueries waits until a pod has asked for a name this many more times.
func (s *nameServer) awaitQueries(t *testing.T, from net.IP, name string, count int) {
	t.Helper()
	seen := func() int {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		return s.queries[from.String()+" "+name+"."]
	}
	wanted := seen() + count
	member.Await(t, func() error {
		if seen() < wanted {
			return fmt.Errorf("%s has stopped asking for %s", from, name)
		}
		return nil
	})
}

func (s *nameServer) respond(from net.IP, id uint16, question dnsmessage.Question) *dnsmessage.Message {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	response := &dnsmessage.Message{Questions: []dnsmessage.Question{question}}
	response.Header = dnsmessage.Header{ID: id, Response: true, Authoritative: true, RecursionAvailable: true}
	if question.Type == dnsmessage.TypeA {
		s.queries[from.String()+" "+question.Name.String()]++
	}
	var address net.IP
	if found := s.records[strings.TrimSuffix(question.Name.String(), ".")]; found != nil {
		address = found.address
		if found.late > 0 && question.Type == dnsmessage.TypeA {
			found.late, address = found.late-1, found.former
		}
	}
	if address == nil {
		response.RCode = dnsmessage.RCodeNameError
	} else if question.Type == dnsmessage.TypeA {
		response.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET},
			Body:   &dnsmessage.AResource{A: [4]byte(address.To4())},
		}}
	}
	return response
}
