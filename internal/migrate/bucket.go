package migrate

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// maxObjectBytes limits an archive file, before and after decompression.
const maxObjectBytes = 256 << 20

// Bucket returns a view of b in which archived history and evidence have the current format. They are converted as
// they are read, because history cannot be replaced for years, and evidence expires within days. Programs and the
// audit log have only ever had one format.
func Bucket(b bucket.Bucket) bucket.Bucket { return convertingBucket{b} }

type convertingBucket struct{ bucket.Bucket }

// archiveStep converts the header and the decompressed body of an archive file. It returns false if the file is
// current or corrupt.
type archiveStep func(header object, body []byte) (converted []byte, ok bool)

func (b convertingBucket) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	r, info, err := b.Bucket.Open(ctx, name)
	if err != nil {
		return nil, info, err
	}
	var step archiveStep
	buffered := bufio.NewReader(r)
	switch {
	case strings.HasPrefix(name, "history/"):
		step = historyFrom1
	case strings.HasPrefix(name, "evidence/") && isEarlierEvidence(buffered):
		step = convertEvidence
	default:
		return struct {
			io.Reader
			io.Closer
		}{buffered, r}, info, nil
	}
	defer r.Close()
	content, err := io.ReadAll(io.LimitReader(buffered, maxObjectBytes))
	if err == nil {
		content, err = convertArchive(content, step)
	}
	if err != nil {
		return nil, info, err
	}
	info.Size = int64(len(content))
	return io.NopCloser(bytes.NewReader(content)), info, nil
}

// convertArchive applies a step to a line of JSON that is followed by a compressed body. It leaves a corrupt file for
// its reader to report.
func convertArchive(content []byte, step archiveStep) ([]byte, error) {
	line, compressed, _ := bytes.Cut(content, []byte("\n"))
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxObjectBytes))
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	header := decode(line)
	body, err := decoder.DecodeAll(compressed, nil)
	if header == nil || err != nil {
		return content, nil
	}
	body, converted := step(header, body)
	if !converted {
		return content, nil
	}
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(256<<10))
	if err != nil {
		return nil, err
	}
	defer encoder.Close()
	return encoder.EncodeAll(body, append(header.encode(), '\n')), nil
}

// historyFrom1 converts archived documents. The header is the same in all formats, so their fields identify format 1.
func historyFrom1(_ object, body []byte) (converted []byte, ok bool) {
	for line := range bytes.Lines(body) {
		archived := decode(line)
		switch document := archived.child("body"); {
		case archived.text("kind") == "policy":
			archived["kind"] = "policychange"
			policyChangeFrom1(document)
		case archived.text("kind") == "transition" && document["why"] != nil:
			transitionFrom1(document)
		default:
			return nil, false
		}
		converted = append(converted, slices.Concat(archived.encode(), []byte("\n"))...)
	}
	return converted, true
}
