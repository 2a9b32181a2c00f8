package migrate

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
)

// hidden stands for a credential in the spec of a resource.
const hidden = "(hidden)"

// credentialsFrom2 converts the kinds with credentials. Format 2 encrypted a kubeconfig, or a receiver's whole spec.
// Format 3 encrypts a map from the paths of fields to their values.
func credentialsFrom2(r *records) (err error) {
	r.edit("source", func(name string, o object) { err = cmp.Or(err, sourceFrom2(r, "source/"+name, o)) })
	r.edit("alert-receiver", func(name string, o object) { err = cmp.Or(err, receiverFrom2(r, "alert-receiver/"+name, o)) })
	return err
}

func sourceFrom2(r *records, ref string, o object) error {
	sealed, spec := decodeBytes(o.text("kubeconfig")), o.child("spec")
	makeResource(o, o.text("updatedBy"), spec)
	if len(sealed) == 0 {
		return nil
	}
	spec.child("kubernetes").set("kubeconfig", hidden)
	kubeconfig, err := r.key.open(sealed, ref)
	if err != nil {
		return r.keepUnreadable(ref, o, sealed, err)
	}
	o["sealed"], err = r.key.seal(object{"kubernetes.kubeconfig": string(kubeconfig)}.encode(), ref)
	return err
}

func receiverFrom2(r *records, ref string, o object) (err error) {
	stored := decodeBytes(o.text("spec"))
	encoded := stored
	if o.flag("sealed") {
		encoded, err = r.key.open(stored, ref)
	}
	if err != nil {
		makeResource(o, o.text("by"), unreadableReceiverSpec(o))
		return r.keepUnreadable(ref, o, stored, err)
	}
	spec, credentials := receiverSpec(parseProto(encoded))
	makeResource(o, o.text("by"), spec)
	if len(credentials) > 0 {
		o["sealed"], err = r.key.seal(credentials.encode(), ref)
	}
	return err
}

// receiverSpec returns an AlertReceiverSpec as JSON, and its credentials by path.
func receiverSpec(m protoMessage) (spec, credentials object) {
	spec, credentials = object{"owners": m[3], "ca": m.text(4), "runbookUrl": m.text(5)}, object{}
	hide := func(receiverType, field, value string) {
		if value != "" {
			spec.child(receiverType)[field] = hidden
			credentials[receiverType+"."+field] = value
		}
	}
	if len(m[2]) > 0 {
		webhook := parseProto([]byte(m.text(2)))
		spec["webhook"] = object{}
		hide("webhook", "url", webhook.text(1))
		hide("webhook", "secret", webhook.text(2))
		return spec, credentials
	}
	alertmanager := parseProto([]byte(m.text(1)))
	spec["alertmanager"] = object{"urls": alertmanager[1], "username": alertmanager.text(2)}
	hide("alertmanager", "password", alertmanager.text(3))
	hide("alertmanager", "bearerToken", alertmanager.text(4))
	return spec, credentials
}

// unreadableReceiverSpec returns what is known of a receiver without its encrypted spec.
func unreadableReceiverSpec(o object) object {
	if o.text("type") == "webhook" {
		return object{"owners": o["owners"], "webhook": object{"url": hidden}}
	}
	return object{"owners": o["owners"], "alertmanager": object{"urls": o["addresses"], "bearerToken": hidden}}
}

// keepUnreadable leaves credentials that cannot be decrypted in a resource, which then reports that it must be applied
// again. If another key could decrypt them, it stops the migration instead.
func (r *records) keepUnreadable(ref string, resource object, sealed []byte, cause error) error {
	current := decodeBytes(r.get("keyring", "current").text("id"))
	if errors.Is(cause, ErrSecretKey) && !r.keyLost && !r.key.hasID(current) {
		return fmt.Errorf("cannot convert the credentials of %s: %w", ref, cause)
	}
	resource["sealed"] = sealed
	r.warn("the credentials of %s cannot be decrypted; set them again", ref)
	return nil
}

func decodeBytes(text string) []byte {
	b, _ := base64.StdEncoding.DecodeString(text) // corrupt text fails to decrypt or parse
	return b
}

// protoMessage holds the values of a protobuf message whose fields are all strings or messages.
type protoMessage map[protowire.Number][]string

// parseProto returns the fields up to the first that is invalid or has another type.
func parseProto(b []byte) protoMessage {
	m := protoMessage{}
	for {
		field, fieldType, tagSize := protowire.ConsumeTag(b)
		if tagSize < 0 || fieldType != protowire.BytesType {
			return m
		}
		value, size := protowire.ConsumeString(b[tagSize:])
		if size < 0 {
			return m
		}
		m[field], b = append(m[field], value), b[tagSize+size:]
	}
}

func (m protoMessage) text(field protowire.Number) string { return cmp.Or(m[field]...) }
