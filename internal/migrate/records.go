package migrate

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// records is the content of a store while steps edit it.
type records struct {
	incarnation string
	key         secretKey
	keyLost     bool

	byKind   map[string]map[string]*record // by name
	newest   uint64                        // the highest version
	warnings []string
}

type record struct {
	version uint64
	body    []byte
	written bool
}

func newRecords(s Store) *records {
	r := &records{incarnation: s.Incarnation, key: s.SecretKey, keyLost: s.SecretKeyLost, byKind: map[string]map[string]*record{}, newest: 1}
	for _, d := range s.Documents {
		r.ofKind(d.Kind)[d.Name] = &record{version: d.Version, body: d.Body}
		r.newest = max(r.newest, d.Version)
	}
	return r
}

func (r *records) ofKind(kind string) map[string]*record {
	if r.byKind[kind] == nil {
		r.byKind[kind] = map[string]*record{}
	}
	return r.byKind[kind]
}

func (r *records) names(kind string) []string { return slices.Sorted(maps.Keys(r.byKind[kind])) }

// get returns a copy of a record, or nil if it is missing or corrupt.
func (r *records) get(kind, name string) object {
	if rec := r.byKind[kind][name]; rec != nil {
		return decode(rec.body)
	}
	return nil
}

// edit calls change for each record of a kind, in order of name, and keeps what it changes. A corrupt record stays
// as it is, and the control plane then reports it as usual.
func (r *records) edit(kind string, change func(name string, o object)) {
	for _, name := range r.names(kind) {
		rec := r.byKind[kind][name]
		o := decode(rec.body)
		if o == nil {
			r.warn("%s/%s is corrupt, and was not converted", kind, name)
			continue
		}
		before := o.encode()
		change(name, o)
		if after := o.encode(); !bytes.Equal(before, after) {
			rec.body, rec.written = after, true
		}
	}
}

// convert is like edit, for a change that needs only the record.
func (r *records) convert(kind string, change func(object)) {
	r.edit(kind, func(_ string, o object) { change(o) })
}

func (r *records) renameFields(kind string, fields names) {
	r.convert(kind, func(o object) { o.rename(fields) })
}

// add creates a record, unless it exists.
func (r *records) add(kind, name string, o object) {
	if r.byKind[kind][name] == nil {
		r.ofKind(kind)[name] = &record{version: r.newest, body: o.encode(), written: true}
	}
}

// move gives a record another key, if it exists.
func (r *records) move(kind, name, newKind, newName string) {
	if rec := r.byKind[kind][name]; rec != nil {
		delete(r.byKind[kind], name)
		rec.written = true
		r.ofKind(newKind)[newName] = rec
	}
}

func (r *records) renameKind(kind, newKind string) {
	for _, name := range r.names(kind) {
		r.move(kind, name, newKind, name)
	}
}

func (r *records) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.warnings, text) {
		r.warnings = append(r.warnings, text)
	}
}

func (r *records) result() Result {
	out := Result{Warnings: r.warnings}
	for _, kind := range slices.Sorted(maps.Keys(r.byKind)) {
		for _, name := range r.names(kind) {
			rec := r.byKind[kind][name]
			out.Documents = append(out.Documents, Document{kind, name, rec.version, rec.body})
			if rec.written {
				out.Written++
			}
		}
	}
	return out
}
