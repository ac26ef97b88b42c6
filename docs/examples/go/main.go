// Command pay makes one transfer over Tallystick's gRPC API, proves its result with a receipt, and
// reads the payer's balance. With -card, it makes a priced hold and its capture instead.
// The section numbers refer to docs/internals/format.md.
package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/big"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "tallystick/v1"
)

// Codes from section 11.
const (
	codeOK            = 0
	codeDuplicate     = 64
	codeReferenceUsed = 83
)

var little = binary.LittleEndian

type client struct {
	nodes    []*grpc.ClientConn
	key      ed25519.PrivateKey
	genesis  []byte
	ledgerID []byte
	names    map[string]string // by id
}

func hash(parts ...[]byte) []byte {
	sum := sha256.Sum256(slices.Concat(parts...))
	return sum[:]
}

// call makes one attempt at one node. Reads need the token (section 12), and Submit ignores it.
func (c *client) call(node *grpc.ClientConn, name string, request, response proto.Message) error {
	method := "/tallystick.v1.Ledger/" + name
	public := []byte(c.key.Public().(ed25519.PublicKey))
	expiry := little.AppendUint64(nil, uint64(time.Now().Add(30*time.Second).UnixNano()))
	// The token covers the bytes on the wire. A request without maps always has the same encoding.
	signed := slices.Concat([]byte("tallystick/read/v1\x00"), c.ledgerID, public,
		hash([]byte(method)), hash(must(proto.Marshal(request))), expiry)
	token := slices.Concat([]byte("TSR1\x01\x00\x00\x00"), public, expiry, ed25519.Sign(c.key, signed))
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, "tallystick-read-bin", string(token))
	return node.Invoke(ctx, method, request, response)
}

// retry tries the nodes in turn until an attempt succeeds, for longer than an envelope is valid.
func (c *client) retry(attempt func(*grpc.ClientConn) error) error {
	deadline := time.Now().Add(70 * time.Second)
	for turn := 0; ; turn++ {
		node := c.nodes[turn%len(c.nodes)]
		err := attempt(node)
		if err == nil || time.Now().After(deadline) {
			return err
		}
		log.Printf("%s: %q; trying the next node", node.Target(), err)
		time.Sleep(min(time.Duration(turn)*20*time.Millisecond, time.Second))
	}
}

// reference converts an idempotency key that starts with a letter to the record's field.
func reference(key string) []byte {
	number := hash([]byte("tallystick/reference/v1\x00" + key))[:16]
	number[0] |= 0x80
	slices.Reverse(number) // the hash is a big-endian number, and records are little-endian
	return number
}

func transferRecord(from, to []byte, amount uint64, key string) []byte {
	record := newRecord(0x0301, 1) // TRANSFER; UNIQUE makes the reference an idempotency key
	copy(record[8:], from)
	copy(record[24:], to)
	little.PutUint64(record[40:], amount)
	copy(record[56:], reference(key))
	return record
}

// root returns the Merkle tree hash of records (section 1).
func root(records []byte) []byte {
	if len(records) == 128 {
		return hash([]byte{0}, records)
	}
	left := 128
	for 2*left < len(records) {
		left *= 2
	}
	return hash([]byte{1}, root(records[:left]), root(records[left:]))
}

// seal signs an envelope (sections 4 to 6).
func (c *client) seal(records []byte) []byte {
	now := time.Now()
	header := make([]byte, 192)
	copy(header, "TSE1")
	little.PutUint16(header[4:], 1) // format version
	little.PutUint16(header[8:], 1) // Ed25519
	little.PutUint32(header[12:], uint32(len(records)/128))
	copy(header[16:], c.ledgerID)
	copy(header[48:], c.key.Public().(ed25519.PublicKey))
	little.PutUint64(header[88:], uint64(now.UnixMilli())<<16) // the id's top 48 bits
	must(rand.Read(header[80:90]))
	little.PutUint64(header[96:], uint64(now.Add(time.Minute).UnixNano()))
	copy(header[104:], root(records))
	signature := ed25519.Sign(c.key, slices.Concat([]byte("tallystick/envelope/v1\x00"), header))
	return slices.Concat(header, signature, records)
}

// submit sends the envelope to one node, and returns the sequence number and the first record's
// result code that the node claims. An error says nothing about earlier attempts.
func (c *client) submit(node *grpc.ClientConn, envelope []byte) (uint64, uint16, error) {
	var response pb.SubmitResponse
	if err := c.call(node, "Submit", &pb.SubmitRequest{Envelopes: envelope}, &response); err != nil {
		return 0, 0, err
	}
	if len(response.Outcomes) != 32 || len(response.Results)%16 != 0 {
		return 0, 0, errors.New("malformed response")
	}
	code, sequence := little.Uint16(response.Outcomes), little.Uint64(response.Outcomes[8:])
	if code != codeOK && code != codeDuplicate {
		time.Sleep(time.Duration(min(response.RetryAfterMs, 5000)) * time.Millisecond)
		return 0, 0, fmt.Errorf("envelope code %d", code)
	}
	if sequence == 0 {
		return 0, 0, errors.New("the key is revoked or expired")
	}
	if len(response.Results) == 0 {
		return sequence, codeOK, nil
	}
	return sequence, little.Uint16(response.Results), nil
}

// receipt fetches a receipt from one node, and adds the other nodes' signatures.
func (c *client) receipt(node *grpc.ClientConn, account []byte, sequence uint64) (string, error) {
	var response pb.GetReceiptResponse
	request := &pb.GetReceiptRequest{Account: account, Sequence: sequence}
	if err := c.call(node, "GetReceipt", request, &response); err != nil {
		return "", err
	}
	receipt := string(response.Receipt)
	parts := strings.Split(receipt, "\n\n") // proof, checkpoint, signatures
	var origin string
	var size uint64
	if len(parts) != 3 {
		return "", errors.New("the record is not in the account's history")
	}
	if _, err := fmt.Sscan(parts[1], &origin, &size); err != nil {
		return "", err
	}
	for _, other := range c.nodes {
		// A follower can sign only what it has applied, and a linearizable read waits for that.
		var status pb.GetStatusResponse
		if c.call(other, "GetStatus", &pb.GetStatusRequest{Linearizable: true}, &status) != nil {
			continue
		}
		var signed pb.GetCheckpointResponse
		if c.call(other, "GetCheckpoint", &pb.GetCheckpointRequest{Size: size}, &signed) != nil {
			continue
		}
		signatures, isSame := strings.CutPrefix(string(signed.Note), parts[1]+"\n\n")
		_, err := note.Open(signed.Note, note.VerifierList(c.nodeKeys()...))
		if isSame && err == nil && !strings.Contains(receipt, signatures) {
			receipt += signatures
		}
	}
	return receipt, nil
}

// nodeKeys returns the ledger keys of the nodes in the genesis (sections 3 and 16).
func (c *client) nodeKeys() (keys []note.Verifier) {
	origin := fmt.Sprintf("%s/%x", bytes.TrimRight(c.genesis[40:104], "\x00"), c.ledgerID)
	operators := little.Uint32(c.genesis[124:])
	for entry := range slices.Chunk(c.genesis[320+32*operators:], 128) {
		key := must(note.NewEd25519VerifierKey(origin, entry[40:72]))
		keys = append(keys, must(note.NewVerifier(key)))
	}
	return keys
}

// verify checks that a majority of the nodes have `envelope` in their log, and returns the result
// code of its only record (sections 9, 16 and 17).
func (c *client) verify(receipt string, envelope []byte, sequence uint64) (uint16, error) {
	head, signed, _ := strings.Cut(receipt, "\n\n")
	keys := c.nodeKeys()
	checkpoint, err := note.Open([]byte(signed), note.VerifierList(keys...))
	if err != nil {
		return 0, err
	}
	if 2*len(checkpoint.Sigs) <= len(keys) {
		return 0, fmt.Errorf("only %d of %d nodes signed", len(checkpoint.Sigs), len(keys))
	}
	tree, lines := strings.Fields(checkpoint.Text), strings.Split(head, "\n")
	if len(tree) != 3 || tree[0] != keys[0].Name() || len(lines) < 3 {
		return 0, errors.New("malformed receipt")
	}
	size, sizeErr := strconv.ParseInt(tree[1], 10, 64)
	root, rootErr := tlog.ParseHash(tree[2])
	extra, extraErr := base64.StdEncoding.DecodeString(strings.TrimPrefix(lines[1], "extra "))
	index, indexErr := strconv.ParseInt(strings.TrimPrefix(lines[2], "index "), 10, 64)
	if errors.Join(sizeErr, rootErr, extraErr, indexErr) != nil || len(extra) < 508 {
		return 0, errors.New("malformed receipt")
	}
	// With one record, the inclusion proofs of the record and of its result are empty.
	leaf, record, result := extra[20:364], extra[364:492], extra[492:508]
	if !bytes.Equal(slices.Concat(leaf[24:280], record), envelope) || little.Uint64(leaf[8:]) != sequence {
		return 0, errors.New("the receipt is for another envelope or sequence number")
	}
	if !bytes.Equal(leaf[280:312], hash([]byte{0}, result)) {
		return 0, errors.New("the result is not the one in the log")
	}
	proof := make(tlog.RecordProof, len(lines)-3)
	for position, line := range lines[3:] {
		if proof[position], err = tlog.ParseHash(line); err != nil {
			return 0, err
		}
	}
	return little.Uint16(result), tlog.CheckRecord(proof, size, root, index, tlog.RecordHash(leaf))
}

// account returns an account's row (section 10, table 6).
func (c *client) account(id []byte) []byte {
	var response pb.GetRowsResponse
	c.read("GetRows", &pb.GetRowsRequest{Table: 6, Keys: id}, &response)
	if len(response.Rows) != 136 || !bytes.HasPrefix(response.Rows, id) {
		log.Fatal("the account does not exist, or this key may not read it")
	}
	return response.Rows
}

func (c *client) owner(account []byte) []byte {
	return c.account(account)[16:32]
}

// balance returns what an account has received, less what it has paid.
func (c *client) balance(account []byte) *big.Int {
	row := c.account(account)
	return new(big.Int).Sub(number(row[120:136]), number(row[88:104]))
}

// number reads a little-endian integer.
func number(field []byte) *big.Int {
	bigEndian := slices.Clone(field)
	slices.Reverse(bigEndian)
	return new(big.Int).SetBytes(bigEndian)
}

func connect(endpoints, directory, keyFile string) *client {
	seed := regexp.MustCompile(`(?m)^seed = "([0-9a-f]{64})"`).FindSubmatch(must(os.ReadFile(keyFile)))
	if seed == nil {
		log.Fatalf("%s has no unencrypted seed", keyFile)
	}
	c := &client{
		key:     ed25519.NewKeyFromSeed(must(hex.DecodeString(string(seed[1])))),
		genesis: must(os.ReadFile(directory + "/genesis.bin")),
		names:   map[string]string{},
	}
	c.ledgerID = hash(c.genesis)
	tls := must(credentials.NewClientTLSFromFile(directory+"/ca.pem", ""))
	for _, address := range strings.Split(endpoints, ",") {
		c.nodes = append(c.nodes, must(grpc.NewClient(address, grpc.WithTransportCredentials(tls))))
	}
	return c
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	endpoints := flag.String("nodes", "", "the nodes' addresses, separated by commas")
	directory := flag.String("dir", ".", "the folder with genesis.bin and ca.pem")
	keyFile := flag.String("key", "", "the payer's key file")
	fromID := flag.String("from", "", "the payer's account id")
	toID := flag.String("to", "", "the payee's account id")
	amount := flag.Uint64("amount", 0, "the amount in minor units, or the hold's maximum")
	key := flag.String("idempotency-key", "", "the payment's name, such as invoice-17")
	cardID := flag.String("card", "", "the id of the rate card that prices a hold")
	model := flag.String("model", "", "the hold's model, such as h100")
	usageText := flag.String("usage", "", "what the seller captures, such as gpu_second=3600")
	sellerKey := flag.String("seller-key", "", "the key file that signs the capture")
	flag.Parse()
	log.SetFlags(0)
	from, to := must(hex.DecodeString(*fromID)), must(hex.DecodeString(*toID))
	if len(from) != 16 || len(to) != 16 {
		log.Fatal("-from and -to must have 32 hexadecimal digits")
	}
	if !regexp.MustCompile(`^[A-Za-z][!-~]*$`).MatchString(*key) {
		log.Fatal("-idempotency-key must start with a letter, and be ASCII without spaces")
	}
	c := connect(*endpoints, *directory, *keyFile)
	if *cardID != "" {
		card, seller := must(hex.DecodeString(*cardID)), connect(*endpoints, *directory, *sellerKey)
		holdAndCapture(c, seller, from, to, card, priced(*usageText, c.prices(card, *model)), *amount, *key)
	} else {
		c.transfer(from, to, *amount, *key)
	}
	fmt.Println("balance:", c.balance(from))
}

func (c *client) transfer(from, to []byte, amount uint64, key string) {
	var receipt string
	var sequence uint64
	var result uint16
	envelope := c.seal(transferRecord(from, to, amount, key))
	// Every attempt sends the same bytes, until a receipt proves their result.
	err := c.retry(func(node *grpc.ClientConn) (err error) {
		if sequence, _, err = c.submit(node, envelope); err != nil {
			return err
		}
		if receipt, err = c.receipt(node, from, sequence); err != nil {
			return err
		}
		result, err = c.verify(receipt, envelope, sequence)
		return err
	})
	switch {
	case err != nil:
		log.Fatalf("outcome unknown: %v. Run it again with the same idempotency key.", err)
	case result == codeReferenceUsed:
		log.Fatal("not paid again: an earlier transfer has this idempotency key. " +
			"It may differ from this transfer, so look it up with FindRecords.")
	case result != codeOK:
		log.Fatalf("this attempt was refused with result code %d", result)
	}
	fmt.Println("paid: sequence number", sequence)
	if err := os.WriteFile(fmt.Sprint(sequence, ".tlog-proof"), []byte(receipt), 0o644); err != nil {
		log.Fatal(err)
	}
}
