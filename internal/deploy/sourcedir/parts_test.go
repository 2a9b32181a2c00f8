package sourcedir

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestParts(t *testing.T) {
	stored := map[string][]byte{}
	split := func(archive []byte, writeSize int) (list string, newParts int) {
		s, err := NewSplitter(func(digest string, content []byte) error {
			if stored[digest] == nil {
				newParts++
			}
			stored[digest] = slices.Clone(content)
			return nil
		})
		for chunk := range slices.Chunk(archive, writeSize) {
			_, writeErr := s.Write(chunk)
			err = errors.Join(err, writeErr)
		}
		list, finishErr := s.Finish()
		if err = errors.Join(err, finishErr); err != nil {
			t.Fatal(err)
		}
		return list, newParts - 1
	}
	errLost := errors.New("lost")
	join := func(source []byte) (archive []byte, err error) {
		err = Read(bytes.NewReader(source), func(digest string, read func(io.Reader) error) error {
			if stored[digest] == nil {
				return errLost
			}
			return read(bytes.NewReader(stored[digest]))
		}, func(r io.Reader) error {
			if archive, err = io.ReadAll(r); err != nil {
				return errcode.Wrap(errcode.Invalid, "", errors.New("unreadable"))
			}
			return nil
		})
		return archive, err
	}
	original := make([]byte, 6<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(original)
	first, parts := split(original, 1<<20)
	if again, _ := split(original, 511); again != first || parts < 5 {
		t.Errorf("got %d parts; the list is %s, and %s with smaller writes", parts, first, again)
	}
	changed := slices.Insert(slices.Clone(original), 2<<20, []byte("one more line\n")...)
	second, parts := split(changed, 1<<20)
	if got, err := join(stored[second]); parts != 1 || err != nil || !bytes.Equal(got, changed) {
		t.Errorf("an insertion changed %d parts, and gives %d bytes: %v", parts, len(got), err)
	}
	for source, want := range map[string]error{
		"a whole archive": nil,
		partsPrefix + `["sha256:absent"],"size":1}`:                    errLost,
		partsPrefix + `["a"],"size":99999999999}`:                      errcode.Invalid,
		partsPrefix + `[` + strings.Repeat(`"a",`, maxParts) + `"a"]}`: errcode.Invalid,
	} {
		if _, err := join([]byte(source)); !errors.Is(err, want) {
			t.Errorf("%.40s: got %v, want %v", source, err, want)
		}
	}
}
