package s3

import (
	"encoding/json"
	"os"
	"reflect"
	"strings"
	"testing"
)

// grants reports whether a policy in deploy/iam allows an action on the bucket itself, or else on its objects.
func grants(t *testing.T, policy, action string, onBucket bool) bool {
	text, err := os.ReadFile("../../../deploy/iam/" + policy)
	var document struct {
		Statement []struct {
			Action   json.RawMessage // one string, or a list
			Resource string
		}
	}
	if err != nil || json.Unmarshal(text, &document) != nil {
		t.Fatalf("cannot read %s: %v", policy, err)
	}
	for _, s := range document.Statement {
		if strings.Contains(string(s.Action), `"s3:`+action+`"`) && strings.Contains(s.Resource, "/") != onBucket {
			return true
		}
	}
	return false
}

// No server in the tests enforces IAM policies, so this compares them with what AWS documents for each operation.
func TestPolicies_AllowEveryOperation(t *testing.T) {
	type needs struct{ bucket, objects string }
	// Without ListBucket, S3 reports a missing object as a denial.
	read := needs{"ListBucket", "GetObject"}
	byOperation := map[string]needs{
		"get":            {read.bucket, read.objects + " GetObjectVersion"},
		"put":            {"", "PutObject PutObjectRetention"},
		"delete":         {"", "DeleteObject DeleteObjectVersion"},
		"listVersions":   {"ListBucketVersions", ""},
		"listObjects":    {"ListBucket", ""},
		"getLockConfig":  {"GetBucketObjectLockConfiguration", ""},
		"createUpload":   {"", "PutObject PutObjectRetention"},
		"uploadPart":     {"", "PutObject"},
		"completeUpload": {"", "PutObject"},
		"abortUpload":    {"", "AbortMultipartUpload"},
	}
	check := func(policy string, n needs) {
		for onBucket, actions := range map[bool]string{true: n.bucket, false: n.objects} {
			for action := range strings.FieldsSeq(actions) {
				if !grants(t, policy, action, onBucket) {
					t.Errorf("%s lacks s3:%s", policy, action)
				}
			}
		}
	}
	for operation := range reflect.TypeFor[client]().Fields() {
		n, listed := byOperation[operation.Name]
		if !listed {
			t.Errorf("list the permissions of %s", operation.Name)
		}
		check("s3.json", n)
	}
	check("signal-reader.json", needs{objects: read.objects}) // a reader handles a missing signal like any other failure
	check("signal-writer.json", needs{read.bucket, read.objects + " PutObject"})
}
