package service

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/canonical"
)

// Digest hashes the template to "sha256:" and 64 hex digits. The hash is keyed, so that it cannot
// confirm a guess at secret environment values. Fields are encoded as numbered in common.proto.
func (t Template) Digest(key string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write(canonical.Message{}.List(1, t.Command).Text(2, t.Artifact).Map(3, t.Env).Text(4, t.Dir).
		Text(5, t.ReadyPath).Text(6, t.User).Int(7, int64(t.Concurrency)).
		Duration(8, t.RequestTimeout).Duration(9, t.Drain).Duration(10, t.ReadyTimeout).
		Text(11, t.Group).Text(12, t.Handover).Bool(13, t.Idempotent))
	return "sha256:" + hex.EncodeToString(mac.Sum(nil))
}

// UpToDate reports whether a deploy would change nothing, because the requested state equals the
// current desired state and is already rolled out. current is nil for a new service.
func UpToDate(current *Desired, requested Desired, catalog Catalog, revs []Revision) bool {
	if current == nil || current.Deleted || catalog.NeedsOperator != "" {
		return false
	}
	if !sameIntent(*current, requested) || catalog.ObservedGeneration != current.Generation {
		return false
	}
	serves := func(name string) bool {
		r, known := findRevision(revs, name)
		return known && r.Template.equal(requested.Template)
	}
	if requested.PinnedTrafficText() == "" && slices.ContainsFunc(catalog.Traffic, func(p TrafficShare) bool { return p.Percent > 0 && !serves(p.Revision) }) {
		return false
	}
	return len(catalog.Traffic) > 0 && serves(catalog.Latest) && !requested.Paused
}

// sameIntent reports whether a and b request the same state, ignoring author and generation.
func sameIntent(a, b Desired) bool {
	return a.Service == b.Service && a.Deleted == b.Deleted && a.Instances == b.Instances &&
		a.RestartGeneration == b.RestartGeneration && a.Force == b.Force &&
		slices.Equal(a.HostNames, b.HostNames) && slices.Equal(a.Traffic, b.Traffic) &&
		a.Template.equal(b.Template)
}

func (t Template) equal(o Template) bool {
	return reflect.DeepEqual(t.clone(), o.clone())
}

// TrafficSummary describes which revisions receive traffic, as in "web-00002 serves all traffic".
func (c Catalog) TrafficSummary() string {
	parts := filter(c.Traffic, func(p TrafficShare) bool { return p.Percent > 0 })
	switch len(parts) {
	case 0:
		return "no revision is serving " + c.Service
	case 1:
		return parts[0].Revision + " serves all traffic"
	}
	var shares []string
	for _, p := range parts {
		shares = append(shares, p.Revision+" serves "+percentText(p.Percent))
	}
	return strings.Join(shares, ", ")
}

func percentText(n int) string { return strconv.Itoa(n) + "%" }
