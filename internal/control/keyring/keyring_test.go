package keyring

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func newKeyring(t *testing.T, st store.Store) *Keyring {
	return &Keyring{Path: filepath.Join(t.TempDir(), "key"), Store: st}
}

func TestKeyring_ConcurrentFirstUseCreatesOneKey(t *testing.T) {
	k := newKeyring(t, memory.Open(memory.Options{}))
	must(t, k.Check(t.Context()))
	if _, err := os.Stat(k.Path); err == nil {
		t.Error("the key was created before its first use")
	}
	var wg sync.WaitGroup
	sealed, errs := make([][]byte, 4), make([]error, 4)
	for i := range sealed {
		wg.Go(func() { sealed[i], errs[i] = k.Seal(t.Context(), []byte("hunter2"), []byte("db")) })
	}
	wg.Wait()
	must(t, errors.Join(errs...))
	for _, s := range sealed {
		if got, err := k.Open(s, []byte("db")); string(got) != "hunter2" || bytes.Contains(s, got) {
			t.Errorf("Open(%q) = %q, %v", s, got, err)
		}
	}
	if info, err := os.Stat(k.Path); err != nil || info.Mode() != 0o600 {
		t.Errorf("key file = %v, %v; want mode 0600", info, err)
	}
}

func TestKeyring_DetectsTampering(t *testing.T) {
	k := newKeyring(t, memory.Open(memory.Options{}))
	sealed, err := k.Seal(t.Context(), []byte("hunter2"), []byte("db"))
	must(t, err)
	if _, err := k.Open(sealed, []byte("other")); !errcode.HasReason(err, ReasonCorrupt) {
		t.Errorf("Open with other associated data = %v", err)
	}
	for n := range sealed {
		if _, err := k.Open(sealed[:n], []byte("db")); !errcode.HasReason(err, ReasonCorrupt) {
			t.Errorf("Open of the first %d bytes = %v", n, err)
		}
	}
}

func TestKeyring_WrongKeyIsRefusedUntilReplaced(t *testing.T) {
	for reason, key := range map[string]string{
		ReasonKeyUnreadable: "", ReasonKeyMismatch: strings.Repeat("x", keyBytes),
	} {
		t.Run(reason, func(t *testing.T) {
			first := newKeyring(t, memory.Open(memory.Options{}))
			sealed, err := first.Seal(t.Context(), []byte("hunter2"), nil)
			must(t, err)
			second := newKeyring(t, first.Store)
			if key != "" {
				must(t, os.WriteFile(second.Path, []byte(key), 0o600))
			}
			_, sealErr := second.Seal(t.Context(), nil, nil)
			_, openErr := second.Open(sealed, nil)
			for _, err := range []error{sealErr, openErr, second.Check(t.Context())} {
				if !errcode.HasReason(err, reason) {
					t.Errorf("got %v, want %s", err, reason)
				}
			}
			must(t, second.Replace(t.Context()))
			must(t, second.Check(t.Context()))
			if _, err := first.Seal(t.Context(), nil, nil); !errcode.HasReason(err, ReasonKeyMismatch) {
				t.Errorf("Seal with the replaced key = %v", err)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
