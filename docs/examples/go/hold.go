// This file places a hold at a rate card's prices as the payer, and captures it as the seller.
// Unlike the transfer, it trusts the node that responds.

package main

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"log"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "tallystick/v1"
)

// priceLine is the price of a million of one meter (section 10, table 12).
type priceLine struct {
	model, meter, tier []byte
	price              *big.Int
}

// usage is what a call has used, in the form of a CAPTURE, and what that costs.
type usage struct {
	model, tier, content []byte
	cost                 *big.Int
}

func (c *client) read(name string, request, response proto.Message) {
	must(0, c.retry(func(node *grpc.ClientConn) error { return c.call(node, name, request, response) }))
}

// nameOf returns the text of a name id, or "" for zeros.
func (c *client) nameOf(id []byte) string {
	if _, isKnown := c.names[string(id)]; !isKnown {
		var response pb.GetNamesResponse
		c.read("GetNames", &pb.GetNamesRequest{Ids: id}, &response)
		c.names[string(id)] = string(response.Names[min(36, len(response.Names)):])
	}
	return c.names[string(id)]
}

// prices returns a model's lines for the standard tier and any region, by the names of their meters.
func (c *client) prices(card []byte, model string) map[string]priceLine {
	var response pb.ListPricesResponse
	c.read("ListPrices", &pb.ListPricesRequest{Card: card}, &response)
	lines := map[string]priceLine{}
	for row := range slices.Chunk(response.Rows, 184) {
		line := priceLine{row[32:48], row[48:64], row[64:80], number(row[112:128])}
		if c.nameOf(line.model) != model || !isZero(row[80:96]) {
			continue
		}
		if !isZero(line.tier) && c.nameOf(line.tier) != "standard" {
			continue
		}
		isAllWeek := bytes.Equal(row[174:179], []byte{0, 0, 0xa0, 0x05, 127})
		if !isZero(row[160:168]) || !isAllWeek {
			log.Fatal("this example cannot price length bands or time windows")
		}
		// A line for the tier has precedence over one for any tier. SAME_AS lines are left out.
		meter := c.nameOf(line.meter)
		if _, isPriced := lines[meter]; isZero(row[96:112]) && !(isPriced && isZero(line.tier)) {
			lines[meter] = line
		}
	}
	return lines
}

// priced parses a usage such as "gpu_second=3600,gb_hour=40".
func priced(text string, lines map[string]priceLine) usage {
	used, sum := usage{tier: make([]byte, 16)}, big.NewInt(500_000) // half of the divisor, to round
	var entries [][]byte
	for _, part := range strings.Split(text, ",") {
		meter, digits, _ := strings.Cut(part, "=")
		line, isPriced := lines[meter]
		if !isPriced {
			log.Fatalf("the card has no price of its own for %q and this model", meter)
		}
		count := must(strconv.ParseUint(digits, 10, 64))
		sum.Add(sum, new(big.Int).Mul(line.price, new(big.Int).SetUint64(count)))
		entries = append(entries, little.AppendUint64(slices.Clone(line.meter), count))
		used.model = line.model
		if !isZero(line.tier) {
			used.tier = line.tier
		}
	}
	slices.SortFunc(entries, bytes.Compare)
	used.content = make([]byte, 40)
	copy(used.content, used.tier)
	little.PutUint16(used.content[32:], uint16(len(entries)))
	used.content = slices.Concat(used.content, slices.Concat(entries...))
	used.cost = sum.Div(sum, big.NewInt(1_000_000))
	return used
}

// withConts returns a record followed by the CONT records that carry its content (section 6).
func withConts(head, content []byte) []byte {
	var conts []byte
	for payload := range slices.Chunk(content, 104) {
		cont := newRecord(0xFFFF, 0)
		copy(cont[8:], payload)
		conts = append(conts, cont...)
	}
	little.PutUint16(head[4:], uint16(len(conts)/128))
	copy(head[80:], hash([]byte("tallystick/cont/v1\x00"), conts))
	return slices.Concat(head, conts)
}

func reserveRecords(from, to, card []byte, used usage, maximum uint64, key string) []byte {
	head := newRecord(0x0401, 1)  // RESERVE, UNIQUE
	little.PutUint16(head[6:], 1) // priced by a card
	copy(head[8:], from)
	copy(head[24:], to)
	little.PutUint64(head[40:], maximum)
	copy(head[56:], reference(key))
	little.PutUint64(head[72:], uint64(time.Now().Add(10*time.Minute).UnixNano()))
	terms := make([]byte, 232)
	copy(terms, card)
	copy(terms[16:], used.model)
	copy(terms[32:], used.tier)
	little.PutUint16(terms[176:], 2) // the overrun policy CAP
	return withConts(head, terms)
}

func captureRecords(hold []byte, used usage) []byte {
	head := newRecord(0x0403, 2)  // CAPTURE, FINAL
	little.PutUint16(head[6:], 1) // the provider has counted the usage
	copy(head[8:], hold)
	slices.Reverse(used.cost.FillBytes(head[24:40]))
	return withConts(head, used.content)
}

// send submits one record with its CONT records, and returns the envelope's id.
func (c *client) send(what string, records []byte) []byte {
	var result uint16
	envelope := c.seal(records)
	err := c.retry(func(node *grpc.ClientConn) (err error) {
		_, result, err = c.submit(node, envelope)
		return err
	})
	if err != nil {
		log.Fatalf("the outcome of the %s is unknown: %v", what, err)
	}
	if result != codeOK {
		log.Fatalf("the %s was refused with result code %d", what, result)
	}
	return envelope[80:96]
}

// holdAndCapture reserves `maximum`, and charges the usage. A real seller serves the call in between.
func holdAndCapture(payer, seller *client, from, to, card []byte, used usage, maximum uint64, key string) {
	if used.cost.Cmp(new(big.Int).SetUint64(maximum)) > 0 {
		log.Fatalf("the usage costs %v, which is more than -amount", used.cost)
	}
	envelopeID := payer.send("hold", reserveRecords(from, to, card, used, maximum, key))
	index := []byte{0, 0, 0, 0}
	hold := hash([]byte("tallystick/object/v1\x00"), payer.ledgerID, payer.owner(from), envelopeID, index)[:16]
	fmt.Printf("hold: %x\n", hold)
	seller.send("capture", captureRecords(hold, used))
	fmt.Println("paid:", used.cost)
}

func newRecord(kind, flags uint16) []byte {
	record := make([]byte, 128)
	little.PutUint16(record, kind)
	little.PutUint16(record[2:], flags)
	must(rand.Read(record[112:]))
	return record
}

func isZero(field []byte) bool {
	return len(bytes.Trim(field, "\x00")) == 0
}
