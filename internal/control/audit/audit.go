// Package audit records who did what. A record travels in a request's context, and a [Store] commits
// it together with the request's first change. The [Recorder] stores the records of calls that
// change nothing, and counts denials. Package auditlog moves records from the store to the bucket.
package audit

import (
	"cmp"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Kind holds the records that are not sealed yet. Their names start with their IDs.
var Kind = kind.New[Record]("audit")

// Special values of a record's fields.
const (
	Anonymous = "anonymous" // the actor of an unauthenticated call
	Several   = "*"         // the actor or action of an aggregate that covers more than one
	OK        = "ok"        // the result of a successful call
)

// maxFieldBytes limits each string in a record, because clients choose most of them.
const maxFieldBytes = 256

// Record describes one call, or several similar calls in one minute.
type Record struct {
	// ID is a ULID, so IDs sort by time. A call that fails after its commit has two records with the
	// same ID; see [Record.Merge].
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	// Actor is ROLE/NAME, Anonymous or Several.
	Actor      string `json:"actor"`
	Credential string `json:"credential,omitempty"`
	Address    string `json:"address,omitempty"`
	Action     string `json:"action"`
	// Service is a service, job, queue or secret. It decides which users may read the record.
	Service string `json:"service,omitempty"`
	// Owner is the service's owner at the time of the call, whose users may also read the record.
	Owner string `json:"owner,omitempty"`
	// Object is anything else that the call names, such as a host.
	Object string `json:"object,omitempty"`
	// Request is the result of [Redact].
	Request json.RawMessage `json:"request,omitempty"`
	// Change describes what the call committed to Service, if that is a service or pool.
	Change json.RawMessage `json:"change,omitempty"`
	// Result is OK or an error code.
	Result string `json:"result"`
	Reason string `json:"reason,omitempty"`
	// Committed means that the record was stored in the same commit as a change.
	Committed bool `json:"committed,omitempty"`
	// Count is the number of calls in an aggregate, whose credential and address are the first call's.
	Count int `json:"count,omitempty"`
}

// NewRecord returns a record of an action by p.
func NewRecord(p identity.Peer, action string) Record {
	r := Record{Actor: Anonymous, Address: p.Address, Action: action}
	if !p.Anonymous() {
		r.Actor = Actor(p.ID.Role, p.ID.Name)
	}
	switch {
	case p.User != nil:
		r.Credential = p.User.Credential
	case p.Serial != "":
		r.Credential = "certificate/" + p.Serial
	}
	return r
}

// Actor returns the value of [Record.Actor] for an identity.
func Actor(role identity.Role, name string) string { return string(role) + "/" + name }

// Merge combines two records with the same ID. A failure takes precedence, because a record that is
// committed with a change is written before the call's result is known.
func (r Record) Merge(other Record) Record {
	committed := r.Committed || other.Committed
	if r.Result == OK && other.Result != OK || other.Count > r.Count {
		r = other
	}
	r.Committed = committed
	return r
}

// withResult returns r with the code and reason of err. The message is omitted, because it may quote
// the request.
func (r Record) withResult(err error) Record {
	r.Result = OK
	if coded, ok := errors.AsType[*errcode.Error](errcode.FromConnect(err)); ok {
		r.Result, r.Reason = string(coded.Code), cmp.Or(coded.Reason, r.Reason)
	}
	return r
}

func (r Record) bounded() Record {
	for _, s := range []*string{&r.Actor, &r.Credential, &r.Address, &r.Action, &r.Service, &r.Object, &r.Reason} {
		*s = truncate(*s, maxFieldBytes)
	}
	return r
}

// write returns a write that is safe to repeat.
func (r Record) write() store.Write {
	body, err := json.Marshal(r.bounded())
	if err != nil { // only Request and Change can be malformed
		r.Request, r.Change = nil, nil
		return r.write()
	}
	name := r.ID
	if !r.Committed {
		name += ".result"
	}
	return store.Write{Key: store.Key{Kind: Kind.Name, Name: name}, Unconditional: true, Body: body}
}

func truncate(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit], "") + "..."
}
