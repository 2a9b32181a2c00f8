package migrate

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/canonical"
)

// templateDigest returns the digest that formats 2 and 3 give a template with no fields beyond those of format 2. The
// controller would deploy a service again if its revision had another digest than its desired template.
func templateDigest(t object, key string) string {
	metadata, container, resources, probes := t.child("metadata"), t.child("container"), t.child("resources"), t.child("probes")
	var empty canonical.Message
	m := empty.List(1, t.texts("command")).Text(2, t.text("artifact")).Map(3, t.textMap("env")).Text(4, t.text("dir")).
		Text(5, t.text("source")).Text(6, t.text("user")).Int(7, t.number("concurrency")).
		Duration(8, t.duration("requestTimeout")).Duration(9, t.duration("drain")).Duration(10, t.duration("readyTimeout")).
		Text(11, t.text("group")).Text(12, t.text("handover")).Bool(13, t.flag("idempotent")).
		Text(14, names{"http": ""}.of(t.text("protocol"))).Duration(15, t.duration("gracePeriod")).
		Optional(16, empty.Text(1, metadata.text("name")).Map(2, metadata.textMap("labels")).Map(3, metadata.textMap("annotations"))).
		Optional(17, encodeContainer(container)).
		Optional(18, empty.Int(1, resources.number("memoryBytes")).Int(2, resources.number("memoryRequestBytes")).
			Int(3, resources.number("milliCPU")).Int(4, resources.number("maxProcesses"))).
		Optional(19, encodeProbe(probes.child("startup"))).
		Optional(20, encodeProbe(probes.child("readiness"))).
		Optional(21, encodeProbe(probes.child("liveness")))
	for _, s := range t.children("secrets") {
		m = m.Nested(22, empty.Text(1, s.text("name")).Text(2, s.text("key")).Bool(3, s.flag("allKeys")).Int(4, s.number("version")).
			Int(5, s.number("resolvedVersion")).Text(6, s.text("env")).Text(7, s.text("path")).Bool(8, s.flag("optional")))
	}
	m = m.Text(23, t.text("kind")).Text(24, t.text("queue")).Bool(25, t.flag("mtls"))
	for _, v := range t.children("volumes") {
		m = m.Nested(32, empty.Text(1, v.text("name")).Text(2, v.text("path")).Text(3, v.text("subPath")).
			Bool(4, v.flag("readOnly")).Bool(5, v.flag("shared")))
	}
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write(m)
	return "sha256:" + hex.EncodeToString(mac.Sum(nil))
}

func encodeContainer(c object) canonical.Message {
	return canonical.Message{}.Text(1, c.text("image")).Text(2, c.text("digest")).Text(3, c.text("pullSecret")).List(4, c.texts("args")).
		Int(5, c.number("port")).List(6, c.texts("emptyDirs")).Bool(7, c.flag("readOnlyRoot")).Bool(8, c.flag("runAsNonRoot")).
		List(9, c.texts("dropCapabilities")).List(10, c.texts("readOnlyDirs"))
}

func encodeProbe(p object) canonical.Message {
	return canonical.Message{}.Text(1, p.text("type")).Text(2, p.text("path")).Map(3, p.textMap("headers")).Text(4, p.text("grpcService")).
		List(5, p.texts("command")).Duration(6, p.duration("initialDelay")).Duration(7, p.duration("period")).Duration(8, p.duration("timeout")).
		Int(9, p.number("successThreshold")).Int(10, p.number("failureThreshold"))
}

func (o object) duration(field string) time.Duration { return time.Duration(o.number(field)) }

func (o object) textMap(field string) map[string]string {
	entries, all := o.child(field), map[string]string{}
	for key := range entries {
		all[key] = entries.text(key)
	}
	return all
}
