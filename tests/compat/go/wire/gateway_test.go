package wire

import (
	"encoding/base64"
	"net/http"
	"regexp"
	"strconv"
	"strings"
)

// post is a request to the JSON gateway. Texts in <brackets> are sent in base64.
func post(id, path, body string) step {
	body = regexp.MustCompile(`<[^>]*>`).ReplaceAllStringFunc(body, func(text string) string {
		return strconv.Quote(base64.StdEncoding.EncodeToString(b(strings.Trim(text, "<>"))))
	})
	return step{id: id, web: &web{method: http.MethodPost, path: "/v3/" + path, body: body}}
}

// gatewaySteps: the paths of the JSON gateway, with the forms of JSON that clients send.
func gatewaySteps() []step {
	call := func(path, body string) step { return post(strings.ReplaceAll(path, "/", "-"), path, body) }
	const leader = `"leader":{"name":<e>,"key":<e/7>,"rev":9,"lease":7}`
	return under("gateway/", []step{
		call("kv/put", `{"key":<a>,"value":<1>}`),
		post("camel-case", "kv/put", `{"key":"YQ","value":"-_8","prevKv":true,"lease":null,"unknown":[{}]} rest`),
		post("large-put", "kv/put", `{"key":<large>,"value":<`+filled(1<<20)+`>}`),
		post("large-range", "kv/range", `{"key":<large>}`),
		post("too-large", "kv/put", `{"key":<large>,"value":<`+filled(1700<<10)+`>}`).refused("400"),
		call("kv/range", `{"key":<a>,"range_end":<z>,"limit":"5","sort_order":"DESCEND","sort_target":3,"keys_only":true}`),
		post("wrapped-base64", "kv/range", `{"key":"Y\r\nQ=\r\n=","range_end":"eno\n\n\n\n"}`),
		post("quoted-exponent", "kv/range", `{"key":<a>,"range_end":<z>,"limit":"1e0","revision":"30e-1","min_mod_revision":"2.0"}`),
		post("fractions", "kv/range", `{"key":<a>,"range_end":<z>,"limit":1.0,"sort_order":2.0,"sort_target":3e0,"keys_only":true}`),
		post("nested-values", "kv/txn", `{"compare":[{"key":<a>,"result":1.0,"version":"1.0"}],"failure":null,"success":[{"request_range":{"key":"YQ\n\n\n\n=="}}]}`),
		post("unknown-enum", "kv/range", `{"key":<a>,"sort_order":"SIDEWAYS","sort_target":null}`),
		post("malformed-fraction", "kv/range", `{"key":<a>,"limit":"1.5"}`).refused("400"),
		post("malformed-blank", "kv/range", `{"key":<a>,"limit":" 1"}`).refused("400"),
		post("malformed-bool", "kv/range", `{"key":<a>,"keys_only":"true"}`).refused("400"),
		call("kv/txn", `{"compare":[{"key":<b>,"target":"CREATE","createRevision":0}],"success":[{"requestPut":{"key":<b>}},{"request_txn":{"success":[{"request_range":{"key":<a>}}]}}]}`),
		call("kv/deleterange", `{"key":<a>,"prev_kv":true}`),
		call("kv/compaction", `{"revision":3,"physical":true}`),
		post("compacted", "kv/range", `{"key":<a>,"revision":2}`).refused("400"),
		post("empty-body", "kv/put", "").refused("400"),
		post("malformed-type", "kv/put", `{"key":1}`).refused("400"),
		post("malformed-end", "kv/put", `{"key"`).refused("400"),
		call("nothing", "{}").refused("404"),
		{id: "get", web: &web{method: http.MethodGet, path: "/v3/kv/range"}, want: "501"},
		{id: "beta", web: &web{method: http.MethodPost, path: "/v3beta/kv/range", body: `{"key":"Yg=="}`}},
		call("lease/grant", `{"ID":7,"TTL":3600}`),
		call("lease/keepalive", "{\"ID\":7}\n{\"ID\":\"8\"}\n"),
		call("lease/leases", ""), call("kv/lease/leases", "{}"),
		call("lease/timetolive", `{"ID":8}`), call("kv/lease/timetolive", `{"ID":8}`),
		call("lock/lock", `{"name":<l>,"lease":7}`), call("lock/unlock", `{"key":<l/7>}`),
		call("election/campaign", `{"name":<e>,"lease":7,"value":<v>}`),
		call("election/proclaim", `{`+leader+`,"value":<w>}`),
		call("election/leader", `{"name":<e>}`), call("election/resign", `{`+leader+`}`),
		call("lease/revoke", `{"ID":7}`), call("kv/lease/revoke", `{"ID":7}`).refused("404"),
		call("cluster/member/list", "{}"),
		call("cluster/member/add", `{"peerURLs":["x"]}`).refused("400"),
		call("cluster/member/remove", `{"ID":7}`).refused("404"),
		call("cluster/member/promote", `{"ID":7}`).refused("404"),
		call("cluster/member/update", `{"ID":7,"peerURLs":["`+unusedPeer+`"]}`).refused("404"),
		call("maintenance/alarm", "{}"), call("maintenance/defragment", "{}"), call("maintenance/hashkv", "{}"),
		call("maintenance/transfer-leadership", `{"targetID":7}`).refused("400"),
		call("auth/user/add", `{"name":"u","password":"p"}`), call("auth/user/changepw", `{"name":"u","password":"q"}`),
		call("auth/role/add", `{"name":"r"}`), call("auth/role/grant", `{"name":"r","perm":{"permType":"WRITE","key":<a>}}`),
		call("auth/user/grant", `{"user":"u","role":"r"}`),
		call("auth/user/get", `{"name":"u"}`), call("auth/role/get", `{"role":"r"}`),
		call("auth/user/list", ""), call("auth/role/list", ""),
		call("auth/role/revoke", `{"role":"r","key":<a>}`), call("auth/user/revoke", `{"name":"u","role":"r"}`),
		call("auth/role/delete", `{"role":"r"}`), call("auth/user/delete", `{"name":"u"}`),
		call("auth/authenticate", "").refused("400"), call("auth/enable", "").refused("400"),
		call("auth/disable", ""), call("auth/status", ""),
	})
}
