package migrate_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

// documents maps KIND/NAME to bodies.
type documents map[string]string

func convert(format int, docs documents) (migrate.Result, error) {
	s := migrate.Store{Format: format, Incarnation: "store"}
	for key, body := range docs {
		kind, name, _ := strings.Cut(key, "/")
		s.Documents = append(s.Documents, migrate.Document{Kind: kind, Name: name, Version: 7, Body: []byte(body)})
	}
	return migrate.Documents(s)
}

// These are the records that the recordings lack.
func TestDocuments_Rules(t *testing.T) {
	for name, tc := range map[string]struct {
		format   int
		in, want documents
	}{
		"paused traffic saga of the first definition": {
			1,
			documents{"saga/a": `{"kind":"traffic","definition":1,"held":"by ann","steps":[{"name":"publish"},{"name":"record"}],
				"effects":{"wanted":"[{a-00001 100  a-00001}] [a.localhost]","hold until":"soon"}}`},
			documents{"saga/a": `{"kind":"traffic","definition":1,"pauseReason":"by ann","steps":[{"name":"capacity"},{"name":"publish"},{"name":"record"}],
				"effects":{"desired traffic":"[{a-00001 100  a-00001}] [a.localhost] false","queue until":"soon"}}`},
		},
		"registered instance": {
			1,
			documents{"instance/1": `{"service":"a","source":"lease","by":"caller/a","missing":2}`},
			documents{"instance/1": `{"service":"a","source":"lease","scope":"caller/a"}`, "owner/a": `{"service":"a","source":"lease"}`},
		},
		"guard and its decision": {
			1,
			documents{
				"guard/a":    `{"trips":[{"group":"g","kept":["1"],"decision":"declined"}]}`,
				"policy/a.1": `{"what":"guard","changes":["g in z undecided → declined","g in its small zones declined → accepted"]}`,
			},
			documents{
				"guard/a":          `{"trips":[{"group":"g","retained":["1"],"decision":"declined"}]}`,
				"policychange/a.1": `{"kind":"guard","changes":[{"field":"g/z","new":"declined"},{"field":"g/","old":"declined","new":"accepted"}]}`,
			},
		},
		"ejected instance": {
			1,
			documents{"transition/a.1": `{"fromRule":"trial","rule":"failing-callers","state":{"Born":5,"Ready":true,"Rule":"failing-callers","TrialSince":6,
				"Outcomes":{"Bad":1,"LastBad":2,"Shut":3,"Well":4,"Hurt":[5,6]}}}`},
			documents{"transition/a.1": `{"fromRule":"half-open","rule":"failing-requests","state":{"RegisteredAt":5,"Ready":true,"ReadyAt":5,
				"Rule":"failing-requests","HalfOpenSince":6,"Outcomes":{"Failed":1,"LastFailure":2,"LastRefusal":3,"LastHealthy":4,"Failing":[5,6]}}}`},
		},
		"replicas": {
			1,
			documents{"leader/authority": `{"fingerprint":"f"}`, "leader/beat": `{"nonce":"n"}`},
			documents{"leader/ca": `{"fingerprint":"f"}`, "leader/heartbeat": `{"nonce":"n"}`, "leader/region": `{"trustDomain":"fairlead"}`},
		},
		"claims of orchestrators": {
			2,
			documents{
				"source/ecs": `{"spec":{"ecs":{"cluster":"c"}}}`, "owner/b": `{"source":"orchestrator"}`,
				"servicesources/a": `{"service":"a","sources":["ecs"]}`, "servicesources/b": `{"service":"b","sources":["ecs"],"declared":true}`,
			},
			documents{
				"source/ecs": `{"edited":true,"spec":{"ecs":{"cluster":"c"}}}`, "owner/b": `{"source":"sources"}`,
				"servicesources/a": `{"service":"a","source":"ecs"}`, "servicesources/b": `{"service":"b"}`,
				"sources/b": `{"list":[{"name":"ecs","type":"aws","orchestrator":"ecs"}]}`,
			},
		},
		"exposed registered service without instances": {
			2,
			documents{"exposure/a": `{"external":true}`},
			documents{"exposure/a": `{"external":true,"source":"lease"}`},
		},
		"sink that is being removed": {
			2,
			documents{"sink/a": `{"spec":{"service":"a"},"removing":true}`},
			documents{"sink/a": `{"spec":{"service":"a"},"deleting":true,"edited":true}`},
		},
		"binding of a service account": {
			2,
			documents{"binding/a": `{"name":"a","id":"1","account":{"source":"s","namespace":"n","serviceAccount":"x"},"role":"relay","updatedBy":"ann"}`},
			documents{"identity-binding/a": `{"by":"ann","edited":true,"spec":{"kubernetes":{"source":"s","namespace":"n","serviceAccount":"x"},"role":"relay"}}`},
		},
		"drills that are off, and a region signal": {
			2,
			documents{"rebuild/drills": `{"off":true}`, "signal/region": `{"sources":{"locations":["https://example.com/signal"]}}`},
			documents{
				"rebuild-drills/all": `{"off":true}`, "drill-schedule/default": `{"edited":true,"spec":{"off":true}}`,
				"region-signal/default": `{"edited":true}`,
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := must(convert(tc.format, tc.in))
			checkNothingIgnored(t, r)
			for key, want := range tc.want {
				if diff := cmp.Diff(leaves([]byte(want)), leaves(bodyOf(t, r, key))); diff != "" {
					t.Errorf("%s:\n%s", key, diff)
				}
			}
		})
	}
}

func TestDocuments_DigestCoversEveryFieldOfFormat2(t *testing.T) {
	const probe = `{"type":"http","path":"/","headers":{"a":"b"},"grpcService":"g","command":["c"],"initialDelay":1,"period":2,"timeout":3,
		"successThreshold":4,"failureThreshold":5}`
	r := must(convert(2, documents{"revision/a-00001": `{"service":"a","template":{"kind":"pool","queue":"q",
		"metadata":{"name":"n","labels":{"a":"1"},"annotations":{"b":"2"}},"command":["a","b"],"artifact":"x","source":"y","env":{"A":"","B":"b"},
		"container":{"image":"i","digest":"d","pullSecret":"p","args":["a"],"port":80,"emptyDirs":["/e"],"readOnlyRoot":true,"runAsNonRoot":true,
			"dropCapabilities":["ALL"],"readOnlyDirs":["/r"],"volumes":[{"name":"v","path":"/v","subPath":"s"},{"name":"w","path":"/w","readOnly":true}]},
		"secrets":[{"name":"s","key":"k","allKeys":true,"version":1,"resolvedVersion":2,"env":"E","path":"/p","optional":true}],
		"dir":"/d","user":"u","resources":{"memoryBytes":1,"memoryRequestBytes":2,"milliCPU":3,"maxProcesses":4},"protocol":"grpc","mtls":true,
		"probes":{"startup":` + probe + `,"readiness":` + probe + `,"liveness":` + probe + `},"concurrency":1,"requestTimeout":1500000000,"drain":2,
		"gracePeriod":3,"readyTimeout":4,"group":"g","handover":"exclusive","idempotent":true}}`}))
	checkNothingIgnored(t, r)
	revision := get(t, r, service.KindRevision, "a-00001")
	if want := revision.Template.Digest("store"); revision.Digest != want {
		t.Errorf("the digest is %s, want %s", revision.Digest, want)
	}
	if revision.Template.SingleWriter() || !get(t, r, service.KindVolume, "w").Declared {
		t.Errorf("the volumes %+v have become exclusive or managed", revision.Template.Volumes)
	}
}

// Whatever a record holds, it neither stops a migration nor disappears.
func TestDocuments_KeepsCorruptRecords(t *testing.T) {
	for format := 1; format < dataformat.Version; format++ {
		s := readStore(t, extract(t, format))
		for _, body := range []string{`{"truncated`, `null`, `[]`, `{}`, `{"template":7,"spec":[],"steps":[1],"earlier":[null],"state":"x","attachments":[2]}`} {
			for i := range s.Documents {
				s.Documents[i].Body = []byte(body)
			}
			r := must(migrate.Documents(s))
			kept := 0
			for _, d := range r.Documents {
				if string(d.Body) == body {
					kept++
				}
			}
			isObject := strings.HasSuffix(body, "}")
			if len(r.Documents) < len(s.Documents) || !isObject && (kept != len(s.Documents) || len(r.Warnings) == 0) {
				t.Errorf("format %d, body %s: %d of %d are unchanged, with %d warnings", format, body, kept, len(s.Documents), len(r.Warnings))
			}
		}
	}
}

func TestDocuments_RefusesUnknownFormats(t *testing.T) {
	for _, format := range []int{-1, 0, dataformat.Version + 1} {
		if _, err := convert(format, nil); !errors.Is(err, dataformat.ErrIncompatible) {
			t.Errorf("format %d: got %v", format, err)
		}
	}
}
