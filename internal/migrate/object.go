package migrate

import (
	"bytes"
	"encoding/json"
)

// object is a decoded JSON object. Its methods treat a field of another type as missing, and do nothing to a nil object.
type object map[string]any

// decode returns the object in text, or nil. Numbers keep all their digits.
func decode(text []byte) (o object) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if !json.Valid(text) || decoder.Decode(&o) != nil {
		return nil
	}
	return o
}

func (o object) encode() []byte {
	text, _ := json.Marshal(o) // it holds only JSON values
	return text
}

func asObject(v any) object {
	if o, ok := v.(object); ok {
		return o
	}
	o, _ := v.(map[string]any)
	return o
}

func (o object) child(field string) object { return asObject(o[field]) }

func (o object) list(field string) []any {
	list, _ := o[field].([]any)
	return list
}

// children returns the objects in a list.
func (o object) children(field string) (all []object) {
	for _, v := range o.list(field) {
		all = append(all, asObject(v))
	}
	return all
}

func (o object) text(field string) string {
	s, _ := o[field].(string)
	return s
}

func (o object) texts(field string) (all []string) {
	for _, v := range o.list(field) {
		s, _ := v.(string)
		all = append(all, s)
	}
	return all
}

func (o object) number(field string) int64 {
	text, _ := o[field].(json.Number)
	n, _ := text.Int64()
	return n
}

func (o object) flag(field string) bool { return o[field] == true }

func (o object) set(field string, v any) {
	if o != nil {
		o[field] = v
	}
}

// names maps old names to new ones. No new name may also be an old one.
type names map[string]string

// of returns the new name for old, which is the same unless n has another.
func (n names) of(old string) string {
	if name, ok := n[old]; ok {
		return name
	}
	return old
}

// rename gives fields their new names.
func (o object) rename(fields names) {
	for old, name := range fields {
		if v, ok := o[old]; ok {
			delete(o, old)
			o[name] = v
		}
	}
}

// translate gives the value of a field its new name.
func (o object) translate(field string, values names) {
	if old, ok := o[field].(string); ok {
		o[field] = values.of(old)
	}
}
