// See Isolated in score_card.py. Vue renders `Content` again only when something that it has read changes, as its one prop stays.
const { h } = globalThis.Vue;

const Content = {
  props: ["children"],
  render() {
    return this.children();
  },
};

export default {
  inheritAttrs: false,
  methods: {
    children() {
      return this.$slots.default();
    },
  },
  render() {
    return h(Content, { children: this.children });
  },
};
