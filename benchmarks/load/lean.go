package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protowire"
)

// maxReceived is the number of received bytes after which a lean connection lets the server send as many again.
const maxReceived = 1 << 20

// A leanConnection sends gets without grpc-go, which takes more CPU for a request than some servers do. The headers of
// all requests are the same bytes, and one goroutine serves all callers of the connection.
type leanConnection struct {
	*caller
	loop     *loop
	reader   *bufio.Reader
	writer   *bufio.Writer
	framer   *http2.Framer
	headers  []byte
	begins   map[uint32]time.Time // The start of each request that has no answer yet.
	stream   uint32               // The id of the last request.
	window   int                  // The number of bytes that the server still accepts.
	waiting  int                  // Callers whose next request waits for the window.
	received int
	valid    map[string]bool // Header blocks without an error.
}

// runLean runs as many callers as callers says, over one connection.
func (c *caller) runLean(l *loop, callers int) error {
	address, err := url.Parse(c.endpoint)
	if err != nil {
		return err
	}
	socket, err := net.Dial("tcp", address.Host)
	if err != nil {
		return err
	}
	defer socket.Close()
	reader, writer := bufio.NewReaderSize(socket, 1<<16), bufio.NewWriterSize(socket, 1<<16)
	framer := http2.NewFramer(writer, reader)
	framer.SetReuseFrames()
	connection := &leanConnection{
		caller: c, loop: l, reader: reader, writer: writer, framer: framer, headers: leanHeaders(address.Host, l.work.metadata),
		begins: map[uint32]time.Time{}, window: 65535, waiting: callers, valid: map[string]bool{},
	}
	connection.stream--
	return connection.run(socket)
}

func leanHeaders(host, metadata string) []byte {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	encoder.SetMaxDynamicTableSize(0) // So the block never depends on earlier ones.
	fields := []string{":method=POST", ":scheme=http", ":path=/etcdserverpb.KV/Range", ":authority=" + host,
		"content-type=application/grpc", "te=trailers"}
	for _, field := range append(fields, strings.Fields(metadata)...) {
		name, value, _ := strings.Cut(field, "=")
		encoder.WriteField(hpack.HeaderField{Name: name, Value: value})
	}
	return block.Bytes()
}

func (c *leanConnection) run(socket net.Conn) error {
	c.writer.WriteString(http2.ClientPreface)
	// Without a table, equal header blocks have equal bytes. So each is decoded once.
	c.framer.WriteSettings(
		http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}, http2.Setting{ID: http2.SettingHeaderTableSize})
	c.framer.WriteWindowUpdate(0, 1<<30)
	for {
		for c.waiting > 0 && c.window >= 1<<10 && c.loop.phase.Load() != stopped {
			c.waiting--
			c.send()
		}
		if c.loop.phase.Load() == stopped && len(c.begins) == 0 {
			return nil
		}
		if c.reader.Buffered() == 0 {
			if err := c.writer.Flush(); err != nil {
				return err
			}
		}
		socket.SetReadDeadline(time.Now().Add(drainLimit))
		frame, err := c.framer.ReadFrame()
		if err != nil {
			return fmt.Errorf("lean connection: %w", err)
		}
		if err := c.handle(frame); err != nil {
			return err
		}
	}
}

func (c *leanConnection) send() {
	c.stream += 2
	message := protowire.AppendString(
		protowire.AppendTag(make([]byte, 5, 64), 1, protowire.BytesType), keyName(c.rng.IntN(c.loop.work.keys)))
	if c.loop.work.kind.serializable {
		message = protowire.AppendVarint(protowire.AppendTag(message, 7, protowire.VarintType), 1)
	}
	binary.BigEndian.PutUint32(message[1:5], uint32(len(message)-5))
	c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: c.stream, BlockFragment: c.headers, EndHeaders: true})
	c.framer.WriteData(c.stream, true, message)
	c.window -= len(message)
	c.begins[c.stream] = time.Now()
}

func (c *leanConnection) handle(frame http2.Frame) error {
	switch frame := frame.(type) {
	case *http2.SettingsFrame:
		if !frame.IsAck() {
			return c.framer.WriteSettingsAck()
		}
	case *http2.PingFrame:
		if !frame.IsAck() {
			return c.framer.WritePing(true, frame.Data)
		}
	case *http2.WindowUpdateFrame:
		if frame.StreamID == 0 {
			c.window += int(frame.Increment)
		}
	case *http2.DataFrame:
		if len(frame.Data()) < c.loop.work.valueSize {
			return fmt.Errorf("the reply has no value of %d bytes", c.loop.work.valueSize)
		}
		if c.received += len(frame.Data()); c.received > maxReceived {
			c.framer.WriteWindowUpdate(0, uint32(c.received))
			c.received = 0
		}
	case *http2.HeadersFrame:
		if err := c.check(frame.HeaderBlockFragment()); err != nil {
			return err
		}
		if frame.StreamEnded() {
			c.answered(frame.StreamID)
		}
	case *http2.GoAwayFrame, *http2.RSTStreamFrame:
		return fmt.Errorf("the server has ended a request: %v", frame)
	}
	return nil
}

// check returns the error in the headers or trailers of a reply.
func (c *leanConnection) check(block []byte) error {
	if c.valid[string(block)] {
		return nil
	}
	fields, err := hpack.NewDecoder(0, nil).DecodeFull(block)
	if err != nil {
		return fmt.Errorf("headers of a reply: %w", err)
	}
	for _, field := range fields {
		if (field.Name == "grpc-status" && field.Value != "0") || (field.Name == ":status" && field.Value != "200") {
			return fmt.Errorf("get: %v", fields)
		}
	}
	if len(c.valid) > 1000 { // Trailers may have the age of the state.
		clear(c.valid)
	}
	c.valid[string(block)] = true
	return nil
}

// answered notes the end of a request.
func (c *leanConnection) answered(stream uint32) {
	took := time.Since(c.begins[stream])
	delete(c.begins, stream)
	c.waiting++
	c.count(c.loop, took)
}
