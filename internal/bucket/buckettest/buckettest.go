// Package buckettest is the conformance suite for implementations of bucket.Bucket.
package buckettest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// Run runs the suite. open must return an empty bucket for each subtest.
func Run(t *testing.T, open func(t *testing.T) bucket.Bucket) {
	for name, test := range map[string]func(*testing.T, bucket.Bucket){
		"RoundTrip":                       testRoundTrip,
		"NotFound":                        testNotFound,
		"PutIfAbsent_RejectsExistingName": testPutIfAbsent,
		"PutIfAbsent_OneWinner":           testConcurrentPutIfAbsent,
		"Put_ReplacesAtomically":          testReplace,
		"Put_FailureChangesNothing":       testFailedPut,
		"List_OrderAndPrefix":             testList,
		"Delete_Idempotent":               testDelete,
		"Retention":                       testRetentionProtectsBlob,
		"InvalidNames":                    testBadNames,
		"ConcurrentReadsAndWrites":        testConcurrentReadsAndWrites,
		"CanceledContext":                 testCanceledContext,
	} {
		t.Run(name, func(t *testing.T) { test(t, open(t)) })
	}
}

func mustPut(t *testing.T, b bucket.Bucket, name, content string) bucket.Info {
	t.Helper()
	i, err := b.Put(t.Context(), name, strings.NewReader(content), false)
	if err != nil {
		t.Fatalf("put %s: %v", name, err)
	}
	return i
}

func readBlob(b bucket.Bucket, name string) (string, bucket.Info, error) {
	r, i, err := b.Open(context.Background(), name)
	if err != nil {
		return "", i, err
	}
	content, err := io.ReadAll(r)
	return string(content), i, errors.Join(err, r.Close())
}

func wantContent(t *testing.T, b bucket.Bucket, name, content string) {
	t.Helper()
	got, _, err := readBlob(b, name)
	if err != nil || got != content {
		t.Fatalf("blob %s = %.40q (%d bytes), %v; want %.40q", name, got, len(got), err, content)
	}
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func testRoundTrip(t *testing.T, b bucket.Bucket) {
	big := bytes.Repeat([]byte("0123456789abcdef\x00\xff"), 200_000)
	for name, content := range map[string]string{"empty": "", "a": "x", "b/c": "y", "b/d/c d/é=+.%2f": "z", "a.": "w", "big": string(big)} {
		i := mustPut(t, b, name, content)
		if i.Name != name || i.Size != int64(len(content)) || time.Since(i.Modified).Abs() > time.Hour {
			t.Fatalf("Put(%s) returned incorrect info %+v", name, i)
		}
		wantContent(t, b, name, content)
		_, opened, _ := readBlob(b, name)
		stat, err := b.Stat(t.Context(), name)
		if err != nil || stat.Size != i.Size || stat.Name != name || opened.Size != i.Size || opened.Name != name {
			t.Fatalf("blob %s: info differs from Put: Stat = %+v, Open = %+v, error %v", name, stat, opened, err)
		}
	}
	wantContent(t, b, "a", "x")
}

func testNotFound(t *testing.T, b bucket.Bucket) {
	mustPut(t, b, "a/b", "x")
	for _, name := range []string{"a", "b", "a/b/c", "a/c"} {
		_, _, err := b.Open(t.Context(), name)
		wantError(t, err, bucket.ErrNotFound)
		_, err = b.Stat(t.Context(), name)
		wantError(t, err, bucket.ErrNotFound)
	}
}

func testPutIfAbsent(t *testing.T, b bucket.Bucket) {
	if _, err := b.Put(t.Context(), "a/b", strings.NewReader("first"), true); err != nil {
		t.Fatal(err)
	}
	_, err := b.Put(t.Context(), "a/b", strings.NewReader("second"), true)
	wantError(t, err, bucket.ErrExists)
	wantContent(t, b, "a/b", "first")
}

func testRetentionProtectsBlob(t *testing.T, b bucket.Bucket) {
	retained := bucket.WithRetention("a/b", time.Now())
	mustPut(t, b, retained, "first")
	wantError(t, b.Delete(t.Context(), retained), bucket.ErrRetained)
	_, err := b.Put(t.Context(), retained, strings.NewReader("second"), false)
	wantError(t, err, bucket.ErrExists)
	wantContent(t, b, retained, "first")
	expired := bucket.WithRetention("a/b", time.Now().AddDate(0, 0, -1))
	mustPut(t, b, expired, "old")
	if err := b.Delete(t.Context(), expired); err != nil {
		t.Fatalf("Delete after the retention date: %v", err)
	}
	_, _, err = readBlob(b, expired)
	wantError(t, err, bucket.ErrNotFound)
}

func testConcurrentPutIfAbsent(t *testing.T, b bucket.Bucket) {
	var wg sync.WaitGroup
	winners := make(chan string, 8)
	for i := range 8 {
		wg.Go(func() {
			content := strings.Repeat(fmt.Sprint(i), 100_000)
			_, err := b.Put(t.Context(), "x/y", strings.NewReader(content), true)
			if err == nil {
				winners <- content
			} else if !errors.Is(err, bucket.ErrExists) {
				t.Errorf("got %v, want %v", err, bucket.ErrExists)
			}
		})
	}
	wg.Wait()
	if len(winners) != 1 {
		t.Fatalf("%d concurrent puts succeeded, want 1", len(winners))
	}
	wantContent(t, b, "x/y", <-winners)
}

func testReplace(t *testing.T, b bucket.Bucket) {
	mustPut(t, b, "a", "first")
	r, _, err := b.Open(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, b, "a", "second one")
	old, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil || string(old) != "first" {
		t.Fatalf("reader opened before Put got %q, %v; want the old content", old, err)
	}
	wantContent(t, b, "a", "second one")
}

func testFailedPut(t *testing.T, b bucket.Bucket) {
	mustPut(t, b, "a", "first")
	errRead := errors.New("injected read error")
	for _, name := range []string{"a", "new"} {
		source := io.MultiReader(strings.NewReader(strings.Repeat("x", 1<<20)), iotest.ErrReader(errRead))
		_, err := b.Put(t.Context(), name, source, false)
		wantError(t, err, errRead)
	}
	ctx, cancel := context.WithCancel(t.Context())
	source := io.MultiReader(strings.NewReader("x"), readerFunc(func([]byte) (int, error) { cancel(); return 0, nil }))
	_, err := b.Put(ctx, "new", source, false)
	wantError(t, err, context.Canceled)
	wantContent(t, b, "a", "first")
	list, err := b.List(t.Context(), "", "")
	if err != nil || len(list) != 1 {
		t.Fatalf("List = %v, %v; want 1 blob", list, err)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func testList(t *testing.T, b bucket.Bucket) {
	list, err := b.List(t.Context(), "", "")
	if err != nil || len(list) != 0 {
		t.Fatalf("List of an empty bucket = %v, %v; want no blobs", list, err)
	}
	names := []string{"a-b", "a.c", "a/b-", "a/b/c", "a/bc", "a/d", "ab/c", "b", "é"}
	for _, n := range slices.Backward(names) {
		mustPut(t, b, n, n)
	}
	for prefix, want := range map[string][]string{
		"": names, "a": names[:7], "a/": names[2:6], "a/b": names[2:5], "a/b/": names[3:4], "a/b/c": names[3:4],
		"ab": names[6:7], "b": names[7:8], "c": nil, "a/b/c/d": nil, "/": nil, "..": nil, "../": nil, "a/../": nil, "a//": nil,
	} {
		list, err := b.List(t.Context(), prefix, "")
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, i := range list {
			got = append(got, i.Name)
			if i.Size != int64(len(i.Name)) {
				t.Errorf("List reports blob %s with incorrect size %d", i.Name, i.Size)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("List(%q) = %v, want %v", prefix, got, want)
		}
	}
	for after, want := range map[string]int{"a": 4, "a/b-": 3, "a/b/": 3, "a/bb": 2, "a/d": 0, "z": 0} {
		if list, err := b.List(t.Context(), "a/", after); err != nil || len(list) != want {
			t.Errorf("List after %q = %v, %v; want %d blobs", after, list, err, want)
		}
	}
}

func testDelete(t *testing.T, b bucket.Bucket) {
	mustPut(t, b, "a/b", "x")
	mustPut(t, b, "a/bc", "y")
	for range 2 {
		if err := b.Delete(t.Context(), "a/b"); err != nil {
			t.Fatal(err)
		}
	}
	_, err := b.Stat(t.Context(), "a/b")
	wantError(t, err, bucket.ErrNotFound)
	wantContent(t, b, "a/bc", "y")
	mustPut(t, b, "a/b", "again")
	wantContent(t, b, "a/b", "again")
}

func testBadNames(t *testing.T, b bucket.Bucket) {
	for _, name := range []string{
		"", "/", "/a", "a/", "a//b", ".", "..", "../a", "a/../b", "a/./b", "a/..", "a\x00b", "a\nb", "\x7f", "a\xff",
		strings.Repeat("x", bucket.MaxSegmentBytes+1), strings.Repeat("x/", bucket.MaxNameBytes/2) + "x",
	} {
		_, err := b.Put(t.Context(), name, strings.NewReader("x"), false)
		wantError(t, err, bucket.ErrBadName)
		_, _, err = b.Open(t.Context(), name)
		wantError(t, err, bucket.ErrBadName)
		_, err = b.Stat(t.Context(), name)
		wantError(t, err, bucket.ErrBadName)
		wantError(t, b.Delete(t.Context(), name), bucket.ErrBadName)
	}
	longest := strings.Repeat(strings.Repeat("x", bucket.MaxSegmentBytes)+"/", 2)
	longest += strings.Repeat("x", bucket.MaxNameBytes-len(longest))
	mustPut(t, b, longest, "x")
	wantContent(t, b, longest, "x")
}

func testConcurrentReadsAndWrites(t *testing.T, b bucket.Bucket) {
	content := func(i int) string { return strings.Repeat(string(rune('a'+i)), 50_000+i) }
	mustPut(t, b, "shared", content(0))
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for range 10 {
				if _, err := b.Put(t.Context(), "shared", strings.NewReader(content(i)), false); err != nil {
					t.Errorf("put: %v", err)
				}
				own := fmt.Sprintf("own/%d/x", i)
				_, err := b.Put(t.Context(), own, strings.NewReader("x"), false)
				if err = errors.Join(err, b.Delete(t.Context(), own)); err != nil {
					t.Errorf("cannot put and delete an unshared blob: %v", err)
				}
			}
		})
		wg.Go(func() {
			for range 20 {
				got, info, err := readBlob(b, "shared")
				if err != nil || info.Size != int64(len(got)) || got != content(int(got[0]-'a')) {
					t.Errorf("inconsistent read: got %d of %d bytes, error %v", len(got), info.Size, err)
					return
				}
				list, err := b.List(t.Context(), "", "")
				if err != nil || !slices.ContainsFunc(list, func(i bucket.Info) bool { return i.Name == "shared" }) {
					t.Errorf("List = %v, %v; want it to include the shared blob", list, err)
				}
			}
		})
	}
	wg.Wait()
}

func testCanceledContext(t *testing.T, b bucket.Bucket) {
	mustPut(t, b, "a", "x")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := b.Put(ctx, "a", strings.NewReader("y"), false)
	wantError(t, err, context.Canceled)
	_, _, err = b.Open(ctx, "a")
	wantError(t, err, context.Canceled)
	_, err = b.List(ctx, "", "")
	wantError(t, err, context.Canceled)
	wantError(t, b.Delete(ctx, "a"), context.Canceled)
	wantContent(t, b, "a", "x")
}
