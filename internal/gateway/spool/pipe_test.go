package spool

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(data)
	return data
}

func wantEmpty(t *testing.T, s *Store) {
	t.Helper()
	if memory, disk := s.Usage(); memory != 0 || disk != 0 {
		t.Errorf("%d bytes of memory and %d of disk are still counted", memory, disk)
	}
}

func TestPipe_DeliversEverythingWhateverSpaceThereIs(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		blocks := func(n int64) int64 { return random.Int64N(n) * blockSize }
		limits := Limits{MemoryPerBody: blocks(6), Memory: blocks(6), Disk: blocks(8), FreeDisk: random.Int64N(2) << 62}
		dir := t.TempDir()
		if random.IntN(5) == 0 {
			dir = filepath.Join(dir, "missing")
		}
		s := NewStore(dir, limits)
		p := s.NewPipe(random.Int64N(20 * blockSize))
		p.replays = random.IntN(2) == 0
		data, part := randomBytes(random.IntN(30*blockSize)), 1000+random.IntN(3*blockSize)
		var writer sync.WaitGroup
		writer.Go(func() {
			for rest := data; len(rest) > 0; rest = rest[min(len(rest), part):] {
				if err := p.Append(rest[:min(len(rest), part)], nil); err != nil {
					t.Error(err)
				}
			}
			_ = p.Append(nil, io.EOF)
		})
		<-p.Settled()
		if memory, disk := s.Usage(); memory > limits.Memory || disk > limits.Disk || limits.FreeDisk > 0 && disk > 0 {
			t.Errorf("%d bytes of memory and %d of disk are in use, with limits %+v", memory, disk, limits)
		}
		if files, _ := os.ReadDir(dir); len(files) > 0 {
			t.Errorf("a file has a name: %v", files)
		}
		if got, err := io.ReadAll(p.Open()); err != nil || !bytes.Equal(got, data) {
			t.Fatalf("read %d of %d bytes, %v, with limits %+v", len(got), len(data), err, limits)
		}
		writer.Wait()
		p.Close()
		wantEmpty(t, s)
	}
}

func TestPipe_ReplaysABodyThatFits(t *testing.T) {
	t.Parallel()
	s := NewStore(t.TempDir(), Limits{Disk: 1 << 20})
	p, data := s.NewReplayPipe(1<<20), randomBytes(1<<20)
	_ = p.Append(data, io.EOF)
	abandoned := p.Open()
	if !p.Rewind() {
		t.Fatal("cannot rewind")
	}
	if _, err := abandoned.Read(make([]byte, 1)); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("an earlier reader got %v", err)
	}
	for _, r := range []io.Reader{p.Open(), p.Open()} {
		if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, data) {
			t.Errorf("read %d bytes, %v", len(got), err)
		}
	}
	p.Close()
	wantEmpty(t, s)
}

func TestPipe_DoesNotReplayABodyThatOverflowed(t *testing.T) {
	t.Parallel()
	p := NewStore("", Limits{}).NewReplayPipe(Unbudgeted)
	defer p.Close()
	go func() { _ = p.Append(randomBytes(Unbudgeted+1), io.EOF) }()
	if _, err := io.ReadAll(p.Open()); err != nil || p.Rewind() {
		t.Errorf("error %v, or the body can be rewound", err)
	}
}

func TestPipe_ContinuesInMemoryAfterAWriteFails(t *testing.T) {
	t.Parallel()
	s := NewStore(t.TempDir(), Limits{Disk: 1 << 20})
	p, data := s.NewPipe(1<<20), randomBytes(10*blockSize)
	const first = Unbudgeted + blockSize + 100
	_ = p.Append(data[:first], nil)
	writable := p.queue.file
	defer writable.Close()
	readOnly, err := os.Open(fmt.Sprint("/proc/self/fd/", writable.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	p.queue.file = readOnly
	go func() { _ = p.Append(data[first:], io.EOF) }()
	<-p.Settled()
	if got, err := io.ReadAll(p.Open()); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read %d of %d bytes, %v", len(got), len(data), err)
	}
	p.Close()
	wantEmpty(t, s)
}
