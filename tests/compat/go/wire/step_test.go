package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	// The services that the script calls, found by name in the registry.
	_ "google.golang.org/grpc/health/grpc_health_v1"

	"kontiki/tests/member"
)

// callTimeout bounds one request. All servers respond within milliseconds, except to a change without a majority.
const callTimeout = 20 * time.Second

// step is one request of the script with its expected status.
type step struct {
	// id names the request in reports and in the table of differences; unique in the whole script.
	id string
	// method is the gRPC path, such as /etcdserverpb.KV/Range.
	method string
	// request is the message; raw, when not nil, replaces its bytes.
	request proto.Message
	raw     []byte
	// metadata are pairs of names and values sent with the request.
	metadata []string
	// user names the login whose token is sent with the request.
	user string
	// options are further call options, such as a compressor.
	options []grpc.CallOption
	// first stops a server stream after its first message.
	first bool
	// web, when not nil, makes this an HTTP/1.1 request instead.
	web *web
	// watch, when not nil, makes this a scenario on a watch stream: its moves, from the revision at its begin.
	watch func(now int64) []move
	// play, when not nil, sends the requests of a scenario by itself.
	play func(m *server) (outcome, error)
	// want is empty for a request that must be accepted, otherwise "Code: message" (or, for HTTP, the status code).
	// Without it, two servers that fail alike for a mistake in the script would pass.
	want string
	// undecided is set where any status is right as long as the servers agree.
	undecided bool
	// newest is set where the older etcd lacks the feature: only the newest one is asked.
	newest bool
}

// web is an HTTP/1.1 request to the client port.
type web struct {
	method string
	path   string
	header http.Header
	body   string
}

// refused sets the code and message with which a step must fail.
func (s step) refused(want string) step {
	s.want = want
	return s
}

// onNewest sends a step only to the newest etcd and to kontiki.
func (s step) onNewest() step {
	s.newest = true
	return s
}

// with adds request metadata.
func (s step) with(pairs ...string) step {
	s.metadata = append(s.metadata, pairs...)
	return s
}

// outcome is everything that a client sees of one response, as field paths and printed values. A message that is
// present and empty has an entry, too.
type outcome map[string]string

// verdict is the outcome in the form of step.want.
func (o outcome) verdict() string {
	if o["http.status"] != "" {
		if o["http.status"] == "200" {
			return ""
		}
		return o["http.status"]
	}
	if o["status.code"] == codes.OK.String() {
		return ""
	}
	return o["status.code"] + ": " + o["status.message"]
}

// paths are the field paths in a fixed order.
func (o outcome) paths() []string {
	paths := make([]string, 0, len(o))
	for path := range o {
		paths = append(paths, path)
	}
	sort.Strings(paths)
	return paths
}

// bytesCodec passes message bytes through: the script sends malformed requests, and decodes responses with their unknown
// fields. Its empty name keeps the content type `application/grpc`.
type bytesCodec struct{}

func (bytesCodec) Marshal(v any) ([]byte, error) { return *v.(*[]byte), nil }
func (bytesCodec) Unmarshal(data []byte, v any) error {
	*v.(*[]byte) = append([]byte{}, data...)
	return nil
}
func (bytesCodec) Name() string { return "" }

// addedMember stands in a request for the id of the member that was added last.
const addedMember = 1

// server is a running member with the connection that a chapter uses.
type server struct {
	*member.Member
	connection *grpc.ClientConn
	// added is the id of the member that was added last. Each server chooses its own.
	added string
	// tokens are those of the last logins, by user.
	tokens map[string]string
}

// ask sends one step.
func (m *server) ask(s step) (outcome, error) {
	if s.web != nil {
		return askWeb(m.Member, *s.web)
	}
	if s.watch != nil {
		return m.askWatch(s)
	}
	if s.play != nil {
		return s.play(m)
	}
	if s.user != "" {
		s = s.with("token", m.tokens[s.user])
	}
	if strings.HasPrefix(s.method, "/etcdserverpb.Cluster/") {
		m.AwaitReconfigurable()
	}
	s.request = m.withAdded(s.request)
	response, err := askGRPC(m.connection, s)
	if id := response["response.member.ID"]; id != "" {
		m.added = id
	}
	for field, value := range response {
		if m.added != "" && value == m.added {
			response[field] = "the added member"
		}
	}
	return response, err
}

// withAdded is a request with the id of the added member in place of addedMember.
func (m *server) withAdded(request proto.Message) proto.Message {
	added, err := strconv.ParseUint(m.added, 10, 64)
	if err != nil {
		return request
	}
	copied := proto.Clone(request)
	for _, name := range []protoreflect.Name{"ID", "targetID"} {
		field := copied.ProtoReflect().Descriptor().Fields().ByName(name)
		if field != nil && copied.ProtoReflect().Get(field).Uint() == addedMember {
			copied.ProtoReflect().Set(field, protoreflect.ValueOfUint64(added))
		}
	}
	return copied
}

func askGRPC(connection *grpc.ClientConn, s step) (outcome, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if len(s.metadata) > 0 {
		ctx = metadata.AppendToOutgoingContext(ctx, s.metadata...)
	}
	body := s.raw
	if body == nil {
		marshalled, err := proto.MarshalOptions{Deterministic: true}.Marshal(s.request)
		if err != nil {
			return nil, err
		}
		body = marshalled
	}
	options := append([]grpc.CallOption{grpc.ForceCodec(bytesCodec{})}, s.options...)
	descriptor := methodNamed(s.method)
	description := &grpc.StreamDesc{ServerStreams: true}
	// Unary methods are called as streams too: that shows their headers and trailers.
	stream, err := connection.NewStream(ctx, description, s.method, options...)
	if err != nil {
		return nil, err
	}
	if err := stream.SendMsg(&body); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if err := stream.CloseSend(); err != nil {
		return nil, err
	}
	var merged proto.Message
	count := 0
	var failure error
	for {
		var answer []byte
		failure = stream.RecvMsg(&answer)
		if failure != nil {
			break
		}
		count++
		if descriptor == nil {
			return nil, fmt.Errorf("%s answered %d bytes, but no such method is known here", s.method, len(answer))
		}
		next, err := decode(descriptor, answer)
		if err != nil {
			return nil, err
		}
		if merged == nil {
			merged = next
		} else {
			// Servers may cut a stream into messages differently. Its content must agree.
			proto.Merge(merged, next)
		}
		if s.first {
			break
		}
	}
	result := outcome{}
	header, err := stream.Header()
	if err == nil {
		addMetadata(result, "metadata", header)
	}
	if s.first && failure == nil {
		result["status.code"] = codes.OK.String()
	} else {
		if errors.Is(failure, io.EOF) {
			failure = nil
		}
		st, _ := status.FromError(failure)
		result["status.code"] = st.Code().String()
		result["status.message"] = st.Message()
		for i, detail := range st.Proto().GetDetails() {
			result[fmt.Sprintf("status.details[%d]", i)] = detail.String()
		}
		addMetadata(result, "trailer", stream.Trailer())
	}
	if descriptor != nil && !descriptor.IsStreamingServer() && count > 1 {
		return nil, fmt.Errorf("%s answered %d messages", s.method, count)
	}
	if merged != nil {
		sortMembers(result, merged)
		flatten(result, "response", merged.ProtoReflect())
		unwrapStream(result)
	}
	return result, nil
}

// sortMembers orders a member list by peer URLs. etcd sorts by id, and the ids of added members are random.
func sortMembers(result outcome, message proto.Message) {
	list, ok := message.(interface{ GetMembers() []*etcdserverpb.Member })
	if !ok {
		return
	}
	byID := func(a, b *etcdserverpb.Member) int { return cmp.Compare(a.ID, b.ID) }
	result["response.members.sorted"] = fmt.Sprint(slices.IsSortedFunc(list.GetMembers(), byID))
	slices.SortFunc(list.GetMembers(), func(a, b *etcdserverpb.Member) int { return slices.Compare(a.PeerURLs, b.PeerURLs) })
}

// unwrapStream drops the envelope of a streamed range, so that it compares with a plain one.
func unwrapStream(result outcome) {
	const envelope = "response.range_response"
	for _, path := range result.paths() {
		if rest, found := strings.CutPrefix(path, envelope); found {
			value := result[path]
			delete(result, path)
			result["response"+rest] = value
		}
	}
}

func methodNamed(path string) protoreflect.MethodDescriptor {
	service, method, found := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	if !found {
		return nil
	}
	descriptor, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	if err != nil {
		return nil
	}
	owner, ok := descriptor.(protoreflect.ServiceDescriptor)
	if !ok {
		return nil
	}
	return owner.Methods().ByName(protoreflect.Name(method))
}

func decode(method protoreflect.MethodDescriptor, body []byte) (proto.Message, error) {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err != nil {
		return nil, err
	}
	message := kind.New().Interface()
	if err := proto.Unmarshal(body, message); err != nil {
		return nil, fmt.Errorf("the answer does not parse: %w", err)
	}
	return message, nil
}

// flatten writes every present field of a message under its path, unknown fields included.
func flatten(result outcome, path string, message protoreflect.Message) {
	result[path] = "present"
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		at := path + "." + string(field.Name())
		switch {
		case field.IsMap():
			value.Map().Range(func(key protoreflect.MapKey, entry protoreflect.Value) bool {
				flattenValue(result, fmt.Sprintf("%s[%q]", at, key.String()), field.MapValue(), entry)
				return true
			})
		case field.IsList():
			list := value.List()
			result[at+".length"] = fmt.Sprint(list.Len())
			for i := range list.Len() {
				flattenValue(result, fmt.Sprintf("%s[%d]", at, i), field, list.Get(i))
			}
		default:
			flattenValue(result, at, field, value)
		}
		return true
	})
	if unknown := message.GetUnknown(); len(unknown) > 0 {
		result[path+".unknown"] = fmt.Sprintf("%x", []byte(unknown))
	}
}

func flattenValue(result outcome, path string, field protoreflect.FieldDescriptor, value protoreflect.Value) {
	switch field.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		flatten(result, path, value.Message())
	case protoreflect.BytesKind:
		result[path] = printBytes(value.Bytes())
	case protoreflect.EnumKind:
		result[path] = fmt.Sprint(value.Enum())
	default:
		// The protobuf library prints messages with one or two spaces, by the build.
		result[path] = strings.ReplaceAll(value.String(), "  ", " ")
	}
}

// printBytes shows short values as they are and long ones by length and ends.
func printBytes(value []byte) string {
	const shown = 64
	if len(value) <= 2*shown {
		return fmt.Sprintf("%q", value)
	}
	return fmt.Sprintf("%d bytes %q ... %q sum %d", len(value), value[:shown], value[len(value)-shown:], sum(value))
}

// sum distinguishes long values that agree at both ends.
func sum(value []byte) uint64 {
	total := uint64(14695981039346656037)
	for _, b := range value {
		total = (total ^ uint64(b)) * 1099511628211
	}
	return total
}

func addMetadata(result outcome, prefix string, md metadata.MD) {
	for name, values := range md {
		result[prefix+"."+name] = strings.Join(values, ", ")
	}
}

func askWeb(m *member.Member, w web) (outcome, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, w.method, m.URL()+w.path, strings.NewReader(w.body))
	if err != nil {
		return nil, err
	}
	for name, values := range w.header {
		request.Header[name] = values
	}
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	result := outcome{
		"http.status":   fmt.Sprint(response.StatusCode),
		"http.protocol": response.Proto,
		"http.body":     string(body),
	}
	if strings.HasPrefix(w.path, "/v3") {
		// The protobuf library puts blanks behind commas or not, by the build.
		result["http.body"] = strings.ReplaceAll(string(body), ", ", ",")
		response.Header.Del("Content-Length")
	}
	if strings.HasPrefix(w.path, "/readyz") {
		// One line for each check, in any order.
		lines := strings.SplitAfter(string(body), "\n")
		slices.Sort(lines)
		result["http.body"] = strings.Join(lines, "")
	}
	for name, values := range response.Header {
		if name != "Date" {
			result["http.header."+name] = strings.Join(values, ", ")
		}
	}
	return result, nil
}
