package backupfile

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

var (
	manifest = Manifest{DataFormat: dataformat.Version, ID: "id", Incarnation: "abc"}
	artifact = fmt.Sprintf("%s%x", artifactPrefix, sha256.Sum256([]byte("program")))
)

func newKeys(t *testing.T) Keys {
	ca := must(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{}))
	defer ca.Close()
	return Keys{CA: ca.Export(), Secret: []byte("secret key")}
}

func newBackup(t *testing.T, recipient age.Recipient, docs ...Document) []byte {
	var out bytes.Buffer
	w := must(NewWriter(&out, manifest, recipient))
	var err error
	for _, d := range docs {
		err = cmp.Or(err, w.Document(d))
	}
	if err := cmp.Or(err, w.Keys(newKeys(t)), w.Blob(artifact, 7, strings.NewReader("program")), w.Finish(Trailer{Sequence: 5})); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func openAndRead(t *testing.T, content []byte, key age.Identity, v Visitor) error {
	f, err := Open(bytes.NewReader(content), int64(len(content)), key)
	if err == nil {
		_, err = f.Read(t.Context(), v)
	}
	return err
}

func TestSave_EncryptsForOperatorAndVerifies(t *testing.T) {
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	session, first, second := must(age.GenerateX25519Identity()), must(age.GenerateHybridIdentity()), must(age.GenerateHybridIdentity())
	want := []Document{{"a", "x", 1, strings.Repeat("\" \n", batchBytes/3)}, {"a", "y", 5, `{ "é":"<>" }`}, {"b", "x", 2, "not JSON"}}
	stream, dir := newBackup(t, session.Recipient(), want...), t.TempDir()
	path := filepath.Join(dir, "backup")
	s, err := Save(t.Context(), path, bytes.NewReader(stream), session, nil, first.Recipient(), second.Recipient())
	if err != nil || s.Documents["a"] != 2 || s.Artifacts != 1 || !s.HasSecretKey {
		t.Fatalf("Save = %+v, %v", s, err)
	}
	saved := must(os.ReadFile(path))
	if mode := must(os.Stat(path)).Mode(); mode != 0o600 {
		t.Errorf("mode = %v, want 0600", mode)
	}
	var got []Document
	err = openAndRead(t, saved, second, Visitor{Document: func(d Document) error { got = append(got, d); return nil }})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("the documents differ: %v", err)
	}
	if err := openAndRead(t, saved, session, Visitor{}); errcode.ReasonOf(err) != ReasonWrongKey {
		t.Errorf("reading with the session key: %v, want %s", err, ReasonWrongKey)
	}

	for _, bad := range [][]byte{stream[:len(stream)-1], newBackup(t, session.Recipient(), want[1], want[0])} {
		if _, err := Save(t.Context(), path, bytes.NewReader(bad), session, nil, first.Recipient()); err == nil {
			t.Error("a bad stream was saved")
		}
		if !bytes.Equal(must(os.ReadFile(path)), saved) || len(must(os.ReadDir(dir))) != 1 {
			t.Error("a failed backup changed the previous one, or left a file behind")
		}
	}
}

func TestRead_RefusesDamagedFile(t *testing.T) {
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	key := must(age.GenerateX25519Identity())
	good := newBackup(t, key.Recipient(), Document{"a", "x", 1, "{}"})
	damaged := [][]byte{append(slices.Clone(good), 0)}
	for i := 0; i < len(good); i += 23 {
		flipped := slices.Clone(good)
		flipped[i] ^= 1
		damaged = append(damaged, flipped, good[:i])
	}
	for i, content := range damaged {
		if err := openAndRead(t, content, key, Visitor{}); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("case %d: %v, want a refusal", i, err)
		}
	}
}

func TestRead_RefusesHostileArchive(t *testing.T) {
	type entry struct {
		tar.Header
		content string
	}
	file := func(name string, content any) entry {
		text, ok := content.(string)
		if !ok {
			text = string(must(json.Marshal(content)))
		}
		return entry{tar.Header{Name: name, Size: int64(len(text))}, text}
	}
	keys, stolenCert := newKeys(t), newKeys(t)
	stolenCert.CA["ca.crt"] = keys.CA["ca.crt"]
	const docs, blob, trailer = 1, 3, 4
	valid := []entry{
		file(entryManifest, manifest), file("documents/1", Document{"a", "x", 2, "{}"}), file(entryKeys, keys),
		file(entryBucket+artifact, "program"), file(entryTrailer, Trailer{Sequence: 2}),
	}
	with := func(i int, e ...entry) []entry { return slices.Replace(slices.Clone(valid), i, i+1, e...) }
	for name, tc := range map[string]struct {
		entries []entry
		want    string
	}{
		"valid":               {valid, ""},
		"other format":        {with(0, file(entryManifest, Manifest{DataFormat: dataformat.Version + 1})), ReasonDataFormat},
		"path as incarnation": {with(0, file(entryManifest, Manifest{DataFormat: dataformat.Version, ID: "id", Incarnation: "../x"})), ReasonCorrupt},
		"repeated document":   {with(docs, valid[docs], valid[docs]), ReasonCorrupt},
		"huge entry":          {with(docs, entry{Header: tar.Header{Name: "documents/1", Size: 1 << 40}}), ReasonCorrupt},
		"no keys":             {with(2), ReasonCorrupt},
		"another CA's root":   {with(2, file(entryKeys, stolenCert)), ReasonCorrupt},
		"parent directory":    {with(blob, file("bucket/audit/../../ca/ca.key", "x")), ReasonCorrupt},
		"absolute path":       {with(blob, file("/etc/passwd", "x")), ReasonCorrupt},
		"other object":        {with(blob, file("bucket/cluster.json", "x")), ReasonCorrupt},
		"link":                {with(blob, entry{Header: tar.Header{Name: "bucket/audit/x", Typeflag: tar.TypeSymlink, Linkname: "/"}}), ReasonCorrupt},
		"wrong digest":        {with(blob, file(entryBucket+artifact, "malware")), ReasonCorrupt},
		"no trailer":          {with(trailer), ReasonCorrupt},
		"future version":      {with(trailer, file(entryTrailer, Trailer{Sequence: 1})), ReasonCorrupt},
		"last sequence":       {with(trailer, file(entryTrailer, Trailer{Sequence: 1<<63 - 1})), ReasonCorrupt},
		"entry after the end": {with(trailer, valid[trailer], valid[blob]), ReasonCorrupt},
	} {
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		for _, e := range tc.entries { // writing fails after the huge entry
			_ = w.WriteHeader(&e.Header)
			_, _ = io.WriteString(w, e.content)
		}
		_ = w.Close()
		compressed := must(zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))).EncodeAll(archive.Bytes(), nil)
		if _, err := read(bytes.NewReader(compressed), Visitor{}); errcode.ReasonOf(err) != tc.want || (err == nil) != (tc.want == "") {
			t.Errorf("%s: %v, want reason %q", name, err, tc.want)
		}
	}
}
