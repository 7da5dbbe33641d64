// BullMQ's whole job in Hourhand's receiver, with as many jobs at once.
'use strict';
const { Receiver } = require('hourhand/receiver');
const chargeOrder = require('./charge');

const receiver = new Receiver({ slots: 100 });
receiver.handler('order_charge', (/** @type {unknown} */ payload, /** @type {{ id: string }} */ job) => chargeOrder(payload, job.id));

module.exports = { receiver };
